package e2e

import (
	"encoding/json"
	"io"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

// consoleViews starts a console for as long as the test runs, and returns a function that requests its views.
func consoleViews(t *testing.T, n *nodetest.Node) func(name string) (code int, body string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), everpage, "console", "--server", n.Address(), "-o", "json")
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	noError(t, err)
	t.Cleanup(func() { _ = cmd.Wait() }) // it was killed
	var printed struct{ Link string }
	noError(t, json.NewDecoder(out).Decode(&printed))
	origin, token, _ := strings.Cut(printed.Link, "/#token=")
	var session struct{ Token string }
	client := &http.Client{Timeout: patience}
	do := func(method, path, body string) (int, string) {
		req, _ := http.NewRequest(method, origin+path, strings.NewReader(body))
		req.Header.Set("Origin", origin)
		req.Header.Set("X-Everpage-Token", session.Token)
		resp, err := client.Do(req)
		noError(t, err)
		defer resp.Body.Close()
		b, err := io.ReadAll(resp.Body)
		noError(t, err)
		return resp.StatusCode, string(b)
	}
	code, body := do(http.MethodPost, "/session", token)
	if code != http.StatusOK {
		t.Fatalf("session: %d, %s", code, body)
	}
	noError(t, json.Unmarshal([]byte(body), &session))
	return func(name string) (int, string) { return do(http.MethodGet, "/view/"+name, "") }
}
