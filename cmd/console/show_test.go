package console

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
)

// signedIn returns a visitor who has opened a link.
func signedIn(t *testing.T, ask Ask) *visitor {
	v, link := newVisitor(t, ask)
	v.want(http.StatusOK, "POST", "/session", link)
	return v
}

func TestViewsThatStartClonesNeedTheToken(t *testing.T) {
	v := signedIn(t, func(_ context.Context, _ io.Writer, args ...string) error {
		t.Errorf("ran %q", args)
		return nil
	})
	for _, path := range []string{"/view/rows?xid=7", "/view/script?xid=7", "/view/row?table=t&key=id%3D1", "/view/writers?table=t"} {
		v.want(http.StatusNotFound, "GET", path, "")
		stranger := *v
		stranger.token = ""
		stranger.want(http.StatusUnauthorized, "POST", path, "")
		stranger = *v
		stranger.origin = "http://127.0.0.1:8431"
		stranger.want(http.StatusForbidden, "POST", path, "")
	}
}

func TestNoRequestAppliesAnUndo(t *testing.T) {
	var ran []string
	v := signedIn(t, func(_ context.Context, _ io.Writer, args ...string) error {
		ran = args
		return errors.New("refused")
	})
	for name, view := range views {
		for _, flag := range []string{"apply", "into", "file", "where", "config"} {
			if _, err := view.args(map[string][]string{flag: {"true"}}); err == nil || !strings.Contains(err.Error(), "unknown field") {
				t.Errorf("%s with %s: %v", name, flag, err)
			}
		}
	}
	v.want(http.StatusBadGateway, "POST", "/view/script?xid=7+--apply&xid=--apply&table=--into%3Dx&merge=--apply", "")
	if len(ran) < 3 || !strings.HasPrefix(ran[2], "--file=/") {
		t.Fatalf("ran %q, without a file", ran)
	}
	want := []string{"undo", "--limit=20", ran[2], "--xid=7 --apply", "--xid=--apply", "--table=--into=x", "--merge=--apply", "--"}
	if !slices.Equal(ran, want) {
		t.Errorf("ran %q, want %q", ran, want)
	}
}

func TestScriptIsSentOnlyAfterSuccess(t *testing.T) {
	const script = "COPY t FROM stdin;\n\xe4\r\n\\.\nCOMMIT;\n" // not UTF-8
	for _, c := range []struct {
		name, report string
		err          error
		code         int
		sent         bool
	}{
		{"success", `{"mode": "script"}`, nil, http.StatusOK, true},
		{"failure after the report", `{"mode": "script"}`, errors.New("failed"), http.StatusOK, false},
		{"failure", "", errors.New("failed"), http.StatusBadGateway, false},
	} {
		var path string
		v := signedIn(t, func(_ context.Context, w io.Writer, args ...string) error {
			path = strings.TrimPrefix(args[2], "--file=")
			io.WriteString(w, c.report)
			return errors.Join(os.WriteFile(path, []byte(script), 0o600), c.err)
		})
		code, body := v.do("POST", "/view/script?xid=7", "")
		if code != c.code || strings.Contains(body, script) != c.sent || !strings.Contains(body, c.report) {
			t.Errorf("%s: %d %q", c.name, code, body)
		}
		if _, err := os.Stat(filepath.Dir(path)); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s: the script's directory remains: %v", c.name, err)
		}
	}
}

func TestOutputThatIsCutShortIsAnError(t *testing.T) {
	v := signedIn(t, func(_ context.Context, w io.Writer, _ ...string) error {
		io.WriteString(w, `{"rows": [{"kind": "insert"}`)
		return errors.New("the clone stopped")
	})
	if code, body := v.do("POST", "/view/rows?xid=7", ""); code != http.StatusBadGateway || !strings.Contains(body, "the clone stopped") {
		t.Errorf("%d %s", code, body)
	}
}

func TestCommandsThatStartClonesAreBoundedAndInterrupted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var running, started atomic.Int32
		v := signedIn(t, func(ctx context.Context, _ io.Writer, args ...string) error {
			if args[0] == "status" {
				return nil
			}
			started.Add(1)
			running.Add(1)
			defer running.Add(-1)
			<-ctx.Done()
			return ctx.Err()
		})
		request := func(path string) (leave func()) {
			ctx, cancel := context.WithCancel(t.Context())
			r := httptest.NewRequestWithContext(ctx, "POST", path, nil)
			r.Host = host
			r.Header.Set("Origin", v.origin)
			r.Header.Set(tokenHeader, v.token)
			go v.s.ServeHTTP(httptest.NewRecorder(), r)
			synctest.Wait()
			return func() { cancel(); synctest.Wait() }
		}
		want := func(wantRunning, wantStarted int32) {
			t.Helper()
			if running.Load() != wantRunning || started.Load() != wantStarted {
				t.Errorf("%d commands run and %d were started, want %d and %d", running.Load(), started.Load(), wantRunning, wantStarted)
			}
		}
		first, second := request("/view/rows?xid=1"), request("/view/script?xid=2")
		third, fourth := request("/view/clone?name=a"), request("/view/rows?xid=4")
		want(2, 2)
		v.want(http.StatusOK, "GET", "/view/status", "") // reads do not wait
		third()
		want(2, 2)
		first()
		want(2, 3)
		second()
		fourth()
		want(0, 3)
	})
}
