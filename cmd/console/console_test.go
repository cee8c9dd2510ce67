package console

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"
)

const host = "127.0.0.1:8430"

// visitor is a browser, or who claims to be one.
type visitor struct {
	t      *testing.T
	s      *server
	host   string
	origin string
	token  string
}

func (v *visitor) do(method, path, body string) (int, string) {
	v.t.Helper()
	r := httptest.NewRequestWithContext(v.t.Context(), method, path, strings.NewReader(body))
	r.Host = v.host
	if v.origin != "" {
		r.Header.Set("Origin", v.origin)
	}
	if v.token != "" {
		r.Header.Set(tokenHeader, v.token)
	}
	w := httptest.NewRecorder()
	v.s.ServeHTTP(w, r)
	if set := w.Result().Cookies(); len(set) > 0 {
		v.t.Errorf("%s %s sets the cookie %s, which a browser would send to other ports", method, path, set[0])
	}
	if path == "/session" && w.Code == http.StatusOK {
		v.token = sessionToken(v.t, w.Body.Bytes())
	}
	return w.Code, w.Body.String()
}

func sessionToken(t *testing.T, response []byte) string {
	t.Helper()
	var told struct{ Token string }
	if err := json.Unmarshal(response, &told); err != nil {
		t.Fatal(err)
	}
	return told.Token
}

func (v *visitor) want(code int, method, path, body string) {
	v.t.Helper()
	if got, text := v.do(method, path, body); got != code {
		v.t.Errorf("%s %s: %d, want %d: %s", method, path, got, code, text)
	}
}

func echo(_ context.Context, w io.Writer, args ...string) error {
	_, err := io.WriteString(w, strings.Join(args, " "))
	return err
}

func newVisitor(t *testing.T, ask Ask) (v *visitor, token string) {
	s := newServer(Site{origins: []origin{{"http", host}}}, ask)
	_, token, ok := strings.Cut(s.link(), "/#token=")
	if !ok {
		t.Fatal("the link has no token")
	}
	return &visitor{t: t, s: s, host: host, origin: "http://" + host}, token
}

func TestLinkOpensThePageOnce(t *testing.T) {
	v, token := newVisitor(t, echo)
	v.want(http.StatusUnauthorized, "GET", "/view/status", "")
	v.want(http.StatusUnauthorized, "POST", "/session", "")
	v.want(http.StatusUnauthorized, "POST", "/session", token+"x")
	v.want(http.StatusOK, "POST", "/session", token)
	v.want(http.StatusOK, "GET", "/view/status", "")
	second := &visitor{t: t, s: v.s, host: host, origin: v.origin}
	second.want(http.StatusUnauthorized, "POST", "/session", token)
	second.token = "guessed"
	second.want(http.StatusUnauthorized, "GET", "/view/status", "")
	v.want(http.StatusOK, "GET", "/view/status", "") // who came second threw nobody out
}

func TestLinkExpires(t *testing.T) {
	v, token := newVisitor(t, echo)
	now := v.s.now()
	v.s.now = func() time.Time { return now.Add(linkLife + time.Second) }
	v.want(http.StatusUnauthorized, "POST", "/session", token)
}

func TestForeignPagesGetNothing(t *testing.T) {
	v := signedIn(t, echo)
	for _, name := range []string{"evil.example:8430", "localhost:8430", "127.0.0.1", ""} {
		foreign := *v
		foreign.host = name
		foreign.want(http.StatusForbidden, "GET", "/view/status", "")
		foreign.want(http.StatusForbidden, "GET", "/", "")
	}
	for _, origin := range []string{"http://evil.example", "https://" + host, "null", "http://127.0.0.1:8431"} {
		foreign := *v
		foreign.origin = origin
		foreign.want(http.StatusForbidden, "GET", "/view/status", "")
		foreign.want(http.StatusForbidden, "POST", "/view/doctor", "")
	}
}

func TestEveryCallNeedsTheToken(t *testing.T) {
	v, token := newVisitor(t, echo)
	_, text := v.do("POST", "/session", token)
	if _, again := v.do("GET", "/session", ""); again != text { // after a reload
		t.Errorf("%s became %s", text, again)
	}
	for _, wrong := range []string{"", "guessed", token} {
		stranger := *v
		stranger.token = wrong
		stranger.want(http.StatusUnauthorized, "GET", "/session", "")
		stranger.want(http.StatusUnauthorized, "GET", "/view/status", "")
		stranger.want(http.StatusUnauthorized, "GET", "/view/live", "")
		stranger.want(http.StatusUnauthorized, "POST", "/view/doctor", "")
		stranger.want(http.StatusUnauthorized, "POST", "/view/clone?name=a&lsn=0/1", "")
	}
	v.want(http.StatusOK, "POST", "/view/doctor", "")
	v.want(http.StatusNotFound, "GET", "/view/doctor", "")
	v.want(http.StatusOK, "POST", "/view/clone?name=a&lsn=0/1", "")
	v.want(http.StatusNotFound, "GET", "/view/clone?name=a&lsn=0/1", "")
	v.origin = ""
	v.want(http.StatusForbidden, "POST", "/view/doctor", "")
}

// What the page gives is the value of a flag or an argument, whatever it looks like.
func TestViewsRunTheirCommandOnly(t *testing.T) {
	for _, c := range []struct {
		view, query, want string
	}{
		{"lsn", "time=10+minutes+ago", "lsn --time=10 minutes ago --"},
		{"lsn", "time=--server%3Devil%3A1", "lsn --time=--server=evil:1 --"},
		{"page", "rel=--server%3Devil%3A1&block=0&lsn=0/1", "page get --lsn=0/1 -- --server=evil:1 0"},
		{"page", "rel=a", ""},
		{"row", "table=--help&key=a%3D1&key=--limit%3D2&to=now", "row history --to=now -- --help a=1 --limit=2"},
		{"writers", "table=--xid%3D7", "changes --limit=200 -- --xid=7"},
		{"changes", "=orders", ""},
		{"clone", "name=--allow-network&lsn=0/1", "clone create --lsn=0/1 -- --allow-network"},
		{"clone", "name=a&allow-network=true", ""},
		{"status", "server=evil:1", ""},
		{"clone", "name=a&source=billing&lsn=0/1", "clone create --source=billing --lsn=0/1 -- a"},
		{"status", "source=a+--insecure", "status --source=a --insecure --"}, // one word, which the command refuses as a name
	} {
		given, err := url.ParseQuery(c.query)
		if err != nil {
			t.Fatal(err)
		}
		args, err := views[c.view].args(given)
		if got := strings.Join(args, " "); got != c.want || (err == nil) != (c.want != "") {
			t.Errorf("%s?%s: %q, %v; want %q", c.view, c.query, got, err, c.want)
		}
	}
}

func TestErrorsAreToldAndFindingsShown(t *testing.T) {
	v := signedIn(t, func(_ context.Context, w io.Writer, args ...string) error {
		switch {
		case slices.Contains(args, "info"):
			return errors.New("no node answers")
		case slices.Contains(args, "du"):
			return fmt.Errorf("%w: ann (status) may not call this", ErrDenied)
		}
		io.WriteString(w, `{"healthy": false}`)
		return errors.New("1 things are wrong")
	})
	if code, text := v.do("GET", "/view/info", ""); code != http.StatusBadGateway || !strings.Contains(text, "no node answers") {
		t.Errorf("%d %s", code, text)
	}
	if code, text := v.do("GET", "/view/usage", ""); code != http.StatusForbidden || !strings.Contains(text, `"denied":true`) || !strings.Contains(text, "ann (status)") {
		t.Errorf("%d %s", code, text)
	}
	if code, text := v.do("GET", "/view/status", ""); code != http.StatusOK || text != `{"healthy": false}` {
		t.Errorf("%d %s", code, text)
	}
}

// The page is whole, asks nobody else, and has nothing inline: its own policy would forbid it.
func TestPageStandsAlone(t *testing.T) {
	v, _ := newVisitor(t, echo)
	files, err := embedded.ReadDir("page")
	if err != nil || len(files) < 6 {
		t.Fatalf("%d files, %v", len(files), err)
	}
	for _, f := range files {
		path := "/" + f.Name()
		if f.Name() == "index.html" {
			path = "/"
		}
		code, text := v.do("GET", path, "")
		text = strings.ReplaceAll(text, "http://www.w3.org/2000/svg", "") // a name, not an address
		if code != http.StatusOK || strings.Contains(text, "http://") || strings.Contains(text, "https://") || strings.Contains(text, "innerHTML") || strings.Contains(text, "<style") {
			t.Errorf("%s: %d, or it names another server or has something inline", path, code)
		}
	}
}

func TestServeEndsWithItsContext(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	asked := make(chan struct{})
	stuck := func(ctx context.Context, _ io.Writer, args ...string) error {
		if args[0] == "info" { // the console asks for the status by itself
			close(asked)
		}
		<-ctx.Done()
		return ctx.Err()
	}
	link := make(chan string, 1)
	ended := make(chan error, 1)
	go func() {
		ended <- Serve(ctx, Site{Listener: l}, stuck, Access{}, func(s string) error { link <- s; return nil })
	}()
	base, token, _ := strings.Cut(<-link, "#token=")
	r, err := http.NewRequestWithContext(t.Context(), "POST", base+"session", strings.NewReader(token))
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Origin", strings.TrimSuffix(base, "/"))
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	session := sessionToken(t, body)
	go func() {
		r, err := http.NewRequestWithContext(t.Context(), "GET", base+"view/info", nil)
		if err != nil {
			return
		}
		r.Header.Set(tokenHeader, session)
		if resp, err := http.DefaultClient.Do(r); err == nil {
			resp.Body.Close()
		}
	}()
	<-asked
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}
