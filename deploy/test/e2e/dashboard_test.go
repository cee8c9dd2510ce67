package e2e

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/pgtest"
)

// managedMetric matches the series that exist only with "everpage primary".
var managedMetric = regexp.MustCompile(`everpage_(machine_|primary_(lock_held|spares|failover_|unplanned_))\w*`)

// dashboard has a real Prometheus scrape some addresses. Each query that is selected must then answer something. It
// returns their number.
func dashboard(t *testing.T, isSelected func(query string) bool, addresses ...string) (asked int) {
	t.Helper()
	log := &strings.Builder{}
	fetch := exec.CommandContext(t.Context(), "../prometheus/fetch.sh")
	fetch.Stderr = log
	out, err := fetch.Output()
	if err != nil {
		t.Fatalf("fetch Prometheus: %v: %s", err, log)
	}
	dir, address := t.TempDir(), fmt.Sprintf("127.0.0.1:%d", freePort(t))
	targets := "'" + strings.Join(addresses, "', '") + "'"
	config := fmt.Sprintf("global: {scrape_interval: 1s}\nscrape_configs: [{job_name: everpage, static_configs: [{targets: [%s]}]}]\n", targets)
	noError(t, os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(config), 0o600))
	server := exec.Command(filepath.Join(strings.TrimSpace(string(out)), "prometheus"), "--config.file", filepath.Join(dir, "prometheus.yml"),
		"--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", address)
	server.Stdout, server.Stderr = log, log
	ended := make(chan error, 1)
	noError(t, pgtest.StartChild(server, syscall.SIGKILL, func() { ended <- server.Wait() }))
	defer func() {
		_ = server.Process.Kill()
		t.Logf("Prometheus ended: %v", <-ended)
		if t.Failed() {
			t.Log(log)
		}
	}()
	b, err := os.ReadFile("../../grafana/everpage.json")
	noError(t, err)
	var board struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	noError(t, json.Unmarshal(b, &board))
	for _, p := range board.Panels {
		for _, target := range p.Targets {
			if !isSelected(target.Expr) {
				continue
			}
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
	return asked
}
