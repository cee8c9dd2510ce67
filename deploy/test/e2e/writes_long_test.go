//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/pageapi"
)

// The writes of commits are complete wherever this release ingested them, and a gap elsewhere.
func TestWritesInEachSituation(t *testing.T) {
	args := []string{"--store", "file://" + filepath.Join(t.TempDir(), "store"), "--gc-grace", "1s"}
	p := newPair(t, 15, nil)
	p.primary.MustSQL(t, "postgres", "create table log (i int)")
	nodes := newCluster(t, 3, args...)
	nodes[0].Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	after := caughtUp(t, nodes[0], p.primary)
	check := func(what string, n *nodetest.Node, at pageapi.Position, want []string, wantGaps int) {
		t.Helper()
		gaps, err := newClient(t, n).Writes(t.Context(), at, after, func(w pageapi.CommitWrites) error {
			if len(want) > 0 && fmt.Sprint(w.XID) == want[0] && !w.Partial && len(w.Files) == 1 && w.Files[0].Kinds == pageapi.Inserts {
				want = want[1:]
			}
			return nil
		})
		if err != nil || len(gaps) != wantGaps || len(want) > 0 {
			t.Errorf("%s: %v are missing, with the gaps %v: %v", what, want, gaps, err)
		}
	}
	now := func(n *nodetest.Node) pageapi.Position { return pageapi.Position{LSN: caughtUp(t, n, p.primary)} }
	restart := func(n *nodetest.Node, binary string) {
		err := n.Stop()
		if n.SetBinary(binary); err != nil || n.StartAgain(t.Context()) != nil {
			t.Fatalf("could not restart with %s: %v\n%s", binary, err, n.Log())
		}
	}

	want := commit(t, p.primary, 1, 5)
	p.cut()
	commit(t, p.primary, 6, 10)
	for _, n := range nodes {
		check("three nodes", n, now(n), want, 0)
	}
	nodes[1].Kill9()
	if p.primary.Kill9(t.Context()) != nil || nodes[1].StartAgain(t.Context()) != nil {
		t.Fatal("could not kill the primary and restart the node")
	}
	p.promote()
	want = append(want, commit(t, p.primary, 11, 15)...)
	for _, n := range nodes {
		onBranch(t, n, 2, 2)
		check("crash and failover", n, now(n), want, 0)
	}

	eventually(t, "a backup", func() (bool, string) { r := nodes[0].Run(t.Context(), "backup", "now"); return r.Code == 0, r.Stderr })
	for _, n := range nodes {
		n.Kill9()
	}
	n := newNode(t, append(args, "--recover")...)
	check("recovered", n, now(n), want, 0)

	p.primary.MustSQL(t, "postgres", "insert into log select generate_series(1, 20000)")
	collected := after
	after, want = now(n).LSN, commit(t, p.primary, 16, 20)
	n.Must(t, "retention", "set", "64kB")
	eventually(t, "garbage collection", func() (bool, string) {
		n.Run(t.Context(), "backup", "now")
		n.Run(t.Context(), "gc")
		_, err := newClient(t, n).WriteRates(t.Context(), now(n), collected, 1)
		return pageapi.CodeOf(err) == pageapi.OutOfWindow, fmt.Sprint(err)
	})
	check("collected", n, now(n), want, 0)

	uri := newEndpoint(t, n).branch(n, "create", "dev")
	after = parseLSN(t, mustQuery(t, uri, "select pg_current_wal_flush_lsn()"))
	want = []string{mustQuery(t, uri, "insert into log values (21) returning xmin")}
	check("branch", n.Source("dev"), pageapi.Position{}, want, 0)

	// Release 0.3 reads what this one stored, but neither stores nor serves writes.
	old := releaseBefore(t, "0.3")
	p.primary = newPrimary(t)
	p.primary.MustSQL(t, "postgres", "create table log (i int)")
	n = nodetest.New(t, nodetest.Config{Binary: old, Data: filepath.Join(t.TempDir(), "node")})
	attach(t, n, p.primary)
	after = now(n).LSN
	restart(n, everpage)
	want = commit(t, p.primary, 1, 5)
	p.primary.MustSQL(t, "postgres", "create table marked as select pg_logical_emit_message(true, 'everpage.undo', 'x')")
	check("upgraded", n, now(n), want, 0)
	restart(n, old)
	commit(t, p.primary, 6, 10)
	check("an older node", n, now(n), nil, 1)
	n.Must(t, "check")
	if listed := listedChanges(t, n); !slices.Contains(listed, "create marked; marked +1 ~0 -0") {
		t.Errorf("the older release lists %q", listed)
	}
	restart(n, everpage)
	want = append(want, commit(t, p.primary, 11, 15)...)
	check("upgraded again", n, now(n), want, 1)
}
