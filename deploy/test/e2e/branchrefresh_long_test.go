//go:build long

package e2e

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
)

// A refresh that is interrupted or overtaken leaves the old state in use, also after retention and the loss of all nodes.
func TestBranchesOutliveTheirRefresh(t *testing.T) {
	t.Parallel()
	store := []string{"--store", "file://" + t.TempDir(), "--archive-every", "300ms", "--backup-every", "2s", "--gc-grace", "1s"}
	nodes := newCluster(t, 3, store...)
	n := nodes[0]
	s := shopPrimary(t, n)
	settled(t, n, map[string]int{"node2": 8, "node3": 8})
	d := newEndpoint(t, n)
	const summary = "select count(*) || ' ' || min(what) from orders"
	staging := d.branch(n, "create", "staging", "before_accident", "--init", scriptFile(t, "update orders set what = 'first'"))
	certificate := filepath.Join(t.TempDir(), "ci.pem")
	n.Must(t, "cert", "issue", "ci", "--role", "developer", "--source", "staging", "--out", certificate)
	s.MustSQL(t, "shop", "insert into orders select generate_series(1, 50), 'secret'")
	caughtUp(t, n, s)

	// begin starts a refresh that waits in its script, and returns once that has a server.
	begin := func(ctx context.Context, seconds string, flags ...string) <-chan nodetest.Result {
		t.Helper()
		servers := func() int {
			log, _ := os.ReadFile(d.log)
			return strings.Count(string(log), "initializing the branch")
		}
		before, result := servers(), make(chan nodetest.Result, 1)
		script := scriptFile(t, "update orders set what = 'unfinished'; commit; select pg_sleep("+seconds+")")
		go func() {
			result <- n.Run(ctx, append([]string{"branch", "reset", "staging", "latest", "--endpoint", d.address(), "--init", script}, flags...)...)
		}()
		eventually(t, "the refresh has a server", func() (bool, string) { return servers() > before, "" })
		return result
	}
	mustFail := func(result <-chan nodetest.Result, text string) {
		t.Helper()
		if r := <-result; r.Code == 0 || !strings.Contains(r.Stderr, text) {
			t.Errorf("the refresh should fail with %q: %+v", text, r)
		}
	}

	first := begin(t.Context(), "600")
	want(t, d.branch(n, "create", "pr", "--from", "staging", "--tls-cert", certificate), summary, "1000 first")
	if list := branchList(t, n); len(list) != 2 {
		t.Errorf("during a refresh, the branches are %+v", list)
	}
	second := begin(t.Context(), "600")
	mustFail(first, "canceled")
	d.branch(n, "restore", "staging", "latest")
	mustFail(second, "canceled")
	third := begin(t.Context(), "600")
	d.stop(syscall.SIGKILL)
	mustFail(third, "keeps its data")
	d.start()
	want(t, staging, summary, "1000 first")

	killed, kill := context.WithCancel(t.Context())
	fourth := begin(killed, "3")
	kill()
	<-fourth
	nodes[1].Kill9()
	noError(t, nodes[1].StartAgain(t.Context()))
	eventually(t, "the leader deletes the abandoned refresh", func() (bool, string) {
		return strings.Contains(nodes[0].Log()+nodes[1].Log()+nodes[2].Log(), "deleting an unfinished refresh"), ""
	})
	eventually(t, "doctor reports it", func() (bool, string) {
		faults := maskingFaults(t, n)
		return strings.Contains(faults, "did not finish"), faults
	})
	want(t, staging, summary, "1000 first")

	// The accepted columns are read at the old fork, although the history around it is gone.
	s.MustSQL(t, "shop", "alter table orders add ship_to text")
	caughtUp(t, n, s)
	n.Must(t, "retention", "set", "64kB", "--yes")
	eventually(t, "the horizon has passed the fork", func() (bool, string) {
		s.MustSQL(t, "postgres", "select pg_logical_emit_message(true, 'filler', repeat('x', 100000))")
		backup, gc := n.Run(t.Context(), "backup", "now"), n.Run(t.Context(), "gc")
		return backup.Code == 0 && n.Run(t.Context(), "lsn", "--name", "before_accident").Code != 0, backup.Stderr + gc.Stderr
	})
	code := mustName(t, n, 1, "public.orders.ship_to", "branch", "reset", "staging", "latest")

	fifth := begin(t.Context(), "600", "--accept", code)
	eventually(t, "the backup is complete", succeeds(t, n, "backup", "now"))
	for _, node := range nodes {
		node.Kill9()
	}
	d.stop(syscall.SIGKILL)
	<-fifth
	n = nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: append(store, "--recover", "--node", "recovered")})
	d = newEndpoint(t, n)
	want(t, d.branch(n, "url", "staging"), summary, "1000 first")
	wantText(t, maskingFaults(t, n), "ship_to")
	code = mustName(t, n, 1, "public.orders.ship_to", "branch", "reset", "staging", "latest")
	want(t, d.branch(n, "reset", "staging", "latest", "--accept", code), summary, "50 first")
}

// testReleasedRefresh refreshes a branch that the release has masked, with its own command and with that of this one.
func testReleasedRefresh(t *testing.T, release string) {
	n := nodetest.New(t, nodetest.Config{Binary: release, Data: filepath.Join(t.TempDir(), "node")})
	s := shopPrimary(t, n)
	d := newEndpointIn(t, n, newCloneHome(t, n), release)
	const summary = "select count(*) || ' ' || min(what) from orders"
	staging := d.branch(n, "create", "staging", "before_accident", "--dbname", "shop", "--init", scriptFile(t, "update orders set what = 'masked'"))
	n.Must(t, "cert", "issue", "ci", "--role", "developer", "--source", "staging", "--out", filepath.Join(t.TempDir(), "ci.pem"))
	want(t, d.branch(n.WithBinary(everpage), "reset", "staging"), summary, "1000 masked")

	n.Kill9()
	n.SetBinary(everpage)
	noError(t, n.StartAgain(t.Context()))
	s.MustSQL(t, "shop", "insert into orders values (1, 'secret')")
	caughtUp(t, n, s)
	want(t, d.branch(n.WithBinary(release), "reset", "staging", "latest"), summary, "1 masked")
	s.MustSQL(t, "shop", "alter table orders add ship_to text", "insert into orders values (2, 'secret')")
	caughtUp(t, n, s)
	code := mustName(t, n.WithBinary(release), 1, "public.orders.ship_to", "branch", "reset", "staging", "latest")
	want(t, staging, summary, "1 masked")
	want(t, d.branch(n, "reset", "staging", "latest", "--accept", code), summary, "2 masked")
}
