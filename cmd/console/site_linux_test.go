package console

import (
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

func TestHostsAreSpelledAsBrowsersSendThem(t *testing.T) {
	for text, want := range map[string]string{
		" Node1.Example ":         "http://node1.example:8430",
		"127.0.0.1:09000":         "http://127.0.0.1:9000",
		"node1:80":                "http://node1",
		"node1:8080":              "http://node1:8080",
		"0:0::1":                  "http://[::1]:8430",
		"[::1]:9000":              "http://[::1]:9000",
		"https://proxy.example/":  "https://proxy.example",
		"https://proxy:8443":      "https://proxy:8443",
		"":                        "",
		"*":                       "",
		":8430":                   "",
		"node1:0":                 "",
		"node1:70000":             "",
		"ann@node1":               "",
		"ftp://node1:21":          "",
		"https://proxy/everpage/": "",
	} {
		got, err := parseOrigin(text, "http", "8430")
		if (err != nil) != (want == "") || (err == nil && got.String() != want) {
			t.Errorf("%q: %v, %v; want %q", text, got, err, want)
		}
	}
}

// signIn opens a new link at one of the server's origins.
func signIn(t *testing.T, s *server, scheme, host string) *visitor {
	t.Helper()
	_, token, _ := strings.Cut(s.link(), "#token=")
	v := &visitor{t: t, s: s, host: host, origin: scheme + "://" + host}
	v.want(http.StatusOK, "POST", "/session", token)
	return v
}

func TestPermanentConsoleKeepsSessionsApart(t *testing.T) {
	site, err := Listen("127.0.0.1:0", []string{"127.0.0.1:9000", "https://proxy.example"}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer site.Close()
	s := newServer(site, echo)
	now := time.Now()
	s.now = func() time.Time { return now }
	if link := s.link(); !strings.HasPrefix(link, "http://127.0.0.1:9000/#token=") {
		t.Errorf("the link %s does not use the first host", link)
	}
	first := signIn(t, s, "http", "127.0.0.1:9000")
	now = now.Add(time.Hour)
	second := signIn(t, s, "https", "proxy.example")

	first.want(http.StatusOK, "POST", "/view/doctor", "")
	elsewhere := *second
	elsewhere.token = first.token
	elsewhere.want(http.StatusUnauthorized, "POST", "/view/doctor", "")
	other := *first
	other.origin = second.origin
	other.want(http.StatusForbidden, "GET", "/view/status", "")
	other.host, other.origin = "other.example:9000", ""
	other.want(http.StatusForbidden, "GET", "/view/status", "")

	now = now.Add(sessionLife - time.Hour)
	second.want(http.StatusOK, "GET", "/view/status", "")
	code, text := first.do("GET", "/view/status", "")
	if code != http.StatusUnauthorized || !strings.Contains(text, "everpage console --link") {
		t.Errorf("an expired session: %d %s", code, text)
	}
}

func TestRunningConsoleGivesLinks(t *testing.T) {
	issuer := httptest.NewTLSServer(nil) // for its certificate, and a client that trusts it
	defer issuer.Close()
	site, err := Listen("127.0.0.1:0", nil, issuer.TLS)
	if err != nil {
		t.Fatal(err)
	}
	address := site.Listener.Addr().String()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() { ended <- Serve(ctx, site, echo, Access{}, nil) }()

	var links []string
	for range 2 { // the second link must not replace the first
		link, err := NewLink(ctx, address)
		if err != nil {
			t.Fatal(err)
		}
		links = append(links, link)
	}
	for _, link := range links {
		page, token, _ := strings.Cut(link, "/#token=")
		r, err := http.NewRequestWithContext(ctx, "POST", page+"/session", strings.NewReader(token))
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Origin", "https://"+address)
		response, err := issuer.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(response.Body)
		response.Body.Close()
		if err != nil || response.StatusCode != http.StatusOK {
			t.Errorf("%s: %s, %v", response.Status, text, err)
		}
	}

	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if link, err := NewLink(t.Context(), address); err == nil {
		t.Errorf("a stopped console gave the link %s", link)
	}
}
