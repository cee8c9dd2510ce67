package e2e

import (
	"encoding/json"
	"everpage/deploy/test/pgtest"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// dashboard has a real Prometheus ask a node for its metrics. The query of every panel must then answer something.
func dashboard(t *testing.T, node string) {
	t.Helper()
	log := &strings.Builder{}
	fetch := exec.CommandContext(t.Context(), "../prometheus/fetch.sh")
	fetch.Stderr = log
	out, err := fetch.Output()
	if err != nil {
		t.Fatalf("fetch Prometheus: %v: %s", err, log)
	}
	dir, address := t.TempDir(), fmt.Sprintf("127.0.0.1:%d", freePort(t))
	config := fmt.Sprintf("global: {scrape_interval: 1s}\nscrape_configs: [{job_name: everpage, static_configs: [{targets: [%q]}]}]\n", node)
	if err := os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	server := exec.Command(filepath.Join(strings.TrimSpace(string(out)), "prometheus"), "--config.file", filepath.Join(dir, "prometheus.yml"),
		"--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", address)
	server.Stdout, server.Stderr = log, log
	ended := make(chan error, 1)
	if err := pgtest.StartChild(server, syscall.SIGKILL, func() { ended <- server.Wait() }); err != nil {
		t.Fatal(err)
	}
	defer func() {
		_ = server.Process.Kill()
		t.Logf("Prometheus ended: %v", <-ended)
		if t.Failed() {
			t.Log(log)
		}
	}()
	b, err := os.ReadFile("../../grafana/everpage.json")
	if err != nil {
		t.Fatal(err)
	}
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(b, &board); err != nil {
		t.Fatal(err)
	}
	asked := 0
	for _, p := range board.Panels {
		for _, target := range p.Targets {
			asked++
			query := strings.NewReplacer("$job", "everpage", "$__rate_interval", "1m").Replace(target.Expr)
			eventually(t, p.Title+" shows something", func() (bool, string) {
				resp, err := http.Get("http://" + address + "/api/v1/query?query=" + url.QueryEscape(query))
				if err != nil {
					return false, err.Error()
				}
				defer resp.Body.Close()
				var answer struct {
					Error string
					Data  struct{ Result []json.RawMessage }
				}
				err = json.NewDecoder(resp.Body).Decode(&answer)
				return err == nil && len(answer.Data.Result) > 0, fmt.Sprintf("%s: %s %v", query, answer.Error, err)
			})
		}
	}
	if asked < 20 {
		t.Errorf("the dashboard has only %d queries", asked)
	}
}
