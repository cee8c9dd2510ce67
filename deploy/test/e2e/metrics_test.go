package e2e

import (
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A node that follows tells how it is doing, by all the names that alert rules and the dashboard go by.
func TestMetrics_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t, map[string]string{"max_slot_wal_keep_size": "1GB"})
	http := fmt.Sprintf("127.0.0.1:%d", freePort(t))
	n := newNode(t, "--http", http, "--store", "file://"+t.TempDir(), "--disk-budget", "4GB")
	ask(t, http, "/readyz", 200, "ready")
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table t as select 1 i")
	caughtUp(t, n, s)
	ask(t, http, "/healthz", 200, "streaming")
	ask(t, http, "/livez", 200, "streaming")
	ask(t, http, "/readyz", 200, "ready")
	ask(t, http, "/debug/pprof/", 404, "")
	profiled := fmt.Sprintf("127.0.0.1:%d", freePort(t))
	newNode(t, "--http", profiled, "--pprof")
	ask(t, profiled, "/debug/pprof/", 200, "goroutine")
	n.Must(t, "page", "get", "postgres.public.t", "0")
	n.Must(t, "backup", "now")
	n.Must(t, "verify")
	n.Must(t, "prove", "--clones", newCloneHome(t, n).Dir, "--sample", "1MB")
	n.Must(t, "cert", "issue", "board", "--role", "status", "--out", filepath.Join(t.TempDir(), "board.pem"))
	var wanted []string
	for _, path := range []string{"../../prometheus/alerts.yml", "../../grafana/everpage.json"} {
		wanted = append(wanted, regexp.MustCompile(`\b(everpage|process)_[a-z_]+`).FindAllString(textOfFile(t, path), -1)...)
	}
	// Only named sources have these; see TestViewsOfTwoSources_Slow.
	wanted = slices.DeleteFunc(wanted, func(name string) bool { return strings.HasPrefix(name, "everpage_source_") })
	// Only mounts have these; see TestMountLeaseOfALostPrimary_Slow.
	wanted = slices.DeleteFunc(wanted, func(name string) bool { return strings.HasPrefix(name, "everpage_mount_") })
	// Only "everpage primary" has these; see TestFailoverIsMonitored_Slow.
	wanted = slices.DeleteFunc(wanted, managedMetric.MatchString)
	eventually(t, "every metric of the alert rules and the dashboard is there", func() (bool, string) {
		text := ask(t, http, "/metrics", 200, "everpage_following 1")
		for _, name := range wanted {
			if !regexp.MustCompile(`(?m)^` + name + `[ {]`).MatchString(text) {
				return false, name + " is not in\n" + text
			}
		}
		return true, ""
	})
	text := ask(t, http, "/metrics", 200, `everpage_page_read_seconds_count{source="disk"}`)
	for _, line := range []string{"everpage_attached 1", "everpage_leader 1", "everpage_nodes 1", "everpage_nodes_away 0", "everpage_slots_lost 0", "everpage_damaged_pages 0", "everpage_write_failed 0"} {
		if !strings.Contains(text, "\n"+line+"\n") {
			t.Errorf("%s is not in\n%s", line, text)
		}
	}
	asked := dashboard(t, func(query string) bool { return !managedMetric.MatchString(query) }, http)
	if asked < 20 {
		t.Errorf("the dashboard has only %d queries", asked)
	}
}

// ask gets a page, which must have a text.
func ask(t *testing.T, address, path string, code int, want string) string {
	t.Helper()
	resp, err := http.Get("http://" + address + path)
	noError(t, err)
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != code || !strings.Contains(string(b), want) {
		t.Fatalf("%s: %s, %v: %s", path, resp.Status, err, b)
	}
	return string(b)
}
