//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// Every command that reads one moment works at a kept point, on three nodes of which the first leader is lost.
func TestKeptPointsOnThreeNodes(t *testing.T) {
	for name, args := range map[string][]string{
		"on the nodes":        nil,
		"in the object store": {"--local-history", "1s"},
	} {
		t.Run(name, func(t *testing.T) { keptPointsOnThreeNodes(t, args) })
	}
}

func keptPointsOnThreeNodes(t *testing.T, args []string) {
	k := newKeeping(t, args...)
	first := k.node("--shards", "4")
	n := k.node("--node", "node2", "--join", first.Address())
	third := k.node("--node", "node3", "--join", first.Address())
	k.primary.MustSQL(t, "postgres", "create role app superuser login password 'secret'")
	k.fill(n)
	settled(t, n, map[string]int{"node1": 4, "node2": 4, "node3": 4})
	k.collect(n)
	first.Kill9()
	noError(t, n.NewLeader(t.Context(), "node1"))
	for name := range k.want {
		k.restore(third, name)
	}
	k.run(n, "verify")

	clones := newCloneHome(t, n)
	n.Must(t, "prove", "--clones", clones.Dir, "--name", "audit")
	want(t, fmt.Sprintf("postgresql://app:secret@127.0.0.1:%d/postgres@daily-2030-12-31", clones.serveSQL(t, n)), keptDigest, k.want["daily-2030-12-31"])
	n.Must(t, "rescue", "--clones", clones.Dir, "--name", "audit", "--table", "gone", "--database", "postgres", "--into", k.primary.URI("postgres"), "--as", "back")
	want(t, k.primary.URI("postgres"), "select count(*) from back", "5000")
	refused(t, n, 4, []string{"no longer kept"}, "bisect", "--clones", clones.Dir, "--from", "audit", "--query", "select sum(i) from log")
	refused(t, n, 4, []string{"no longer kept"}, "row", "history", "log", "i=1", "--from", "audit")

	// The primary goes back to a point below the horizon, which starts a new history.
	dir := filepath.Join(t.TempDir(), "in-place")
	wantText(t, n.Must(t, "restore", dir, "--name", "audit", "--in-place"), "--new-history")
	s := inPlace(t, k.primary, dir)
	waitFollow(t, n, "the node refuses the restored server", func(f nodetest.Follow) bool { return strings.Contains(f.Message, "--new-history") })
	n.Must(t, "attach", s.URI("postgres"), "--new-history", "--wait", "--quiet")
	want(t, s.URI("postgres"), keptDigest, k.want["audit"])
	caughtUp(t, n, s)
	k.restore(n, "monthly-2030-12")
	noError(t, s.Stop(t.Context(), pgtest.Fast))
	if r := n.Run(t.Context(), "history", "drop", "1"); !strings.Contains(r.Stderr, "The kept point audit") {
		t.Errorf("history drop does not name the points:\n%s", r.Stderr)
	}
}
