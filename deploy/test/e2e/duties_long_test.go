//go:build long

package e2e

import (
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/s3test"
)

// TestDutiesFailInTurn makes each background duty fail. doctor, status and the metrics must name it, and fall silent
// after the repair.
func TestDutiesFailInTurn(t *testing.T) {
	t.Parallel()
	server := s3test.New(t, t.TempDir())
	noError(t, server.Bucket("history"))
	proxy := s3test.NewProxy(t, server)
	deny := func(method, path string) {
		proxy.Decide(func(r *http.Request) (f s3test.Fault) {
			if r.Method == method && strings.Contains(r.URL.Path, path) {
				f.Status = http.StatusForbidden
			}
			return f
		})
	}
	allow := func() { deny("", "") }
	metrics := fmt.Sprint("127.0.0.1:", freePort(t))
	start := func(args ...string) *nodetest.Node {
		return nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: server.Env(),
			Args: slices.Concat(smallBudget, []string{"--store", proxy.URL("history", "cluster"), "--archive-every", "300ms", "--backup-every", "1s",
				"--local-history", "1s", "--http", metrics}, args)})
	}
	s, n := newSmallSegmentPrimary(t), start()
	attach(t, n, s)
	n.Must(t, "backup", "now")
	n.Must(t, "verify")
	healthy(t, n, "at first")

	fails := func(duty string, repair func()) {
		t.Helper()
		began := time.Now()
		var found fault
		eventually(t, "doctor names the duty "+duty, func() (bool, string) {
			wait(t, 500*time.Millisecond)
			list := examined(t, n)
			// doctor asks the primary itself, and then says more about it than the duty does.
			i := slices.IndexFunc(list, func(f fault) bool { return f.Duty == duty || (duty == "follow" && f.Check == "primary") })
			if i >= 0 {
				found = list[i]
			}
			return i >= 0, fmt.Sprintf("%+v", list)
		})
		t.Logf("after %.0f s: %+v", time.Since(began).Seconds(), found)
		metric := func(value int) {
			t.Helper()
			line := fmt.Sprintf("everpage_duty_fault{duty=%q} 1", duty)
			eventually(t, fmt.Sprintf("the metric of %s is %d", duty, value), func() (bool, string) {
				return strings.Count(ask(t, metrics, "/metrics", http.StatusOK, ""), line) == value, ""
			})
		}
		metric(1)
		effect, _, _ := strings.Cut(found.Fault, " (for ")
		if duty == "follow" {
			effect = "WAL is not being received"
		}
		statusWarns(t, n, effect, true)
		repair()
		healthy(t, n, "after the repair of "+duty)
		metric(0)
		statusWarns(t, n, effect, false)
	}

	noError(t, s.Stop(t.Context(), pgtest.Fast))
	fails("follow", func() {
		noError(t, s.StartAgain(t.Context()))
	})

	deny(http.MethodPut, "/wal/")
	s.MustSQL(t, "postgres", randomTable("a", 1000))
	fails("archive", allow)

	deny(http.MethodPut, "/layers/")
	s.MustSQL(t, "postgres", randomTable("b", 1000))
	fails("upload", allow)

	d := newEndpoint(t, n)
	dev := d.branch(n, "create", "dev")
	deny(http.MethodPut, fmt.Sprintf("/layers/%d/", branchList(t, n)["dev"].Number))
	mustQuery(t, dev, randomTable("c", 1000))
	fails("upload-branch", allow)
	n.Must(t, "branch", "rm", "dev")

	deny(http.MethodGet, "/layers/") // nothing is trimmed that has not been read back
	s.MustSQL(t, "postgres", randomTable("d", 20000), "update d set v = sha512(v)")
	fails("trim", allow)

	deny(http.MethodPut, "/layers/")
	s.MustSQL(t, "postgres", randomTable("e", 300000))
	fails("budget", allow)

	deny(http.MethodGet, "/layers/")
	metrics = fmt.Sprint("127.0.0.1:", freePort(t))
	start("--node", "node2", "--join", n.Address())
	fails("fill", allow)
}
