//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// Each node catches up, although two get their WAL from the third.
func TestSourcesCatchUpOnEveryNode(t *testing.T) {
	t.Parallel()
	p := newPair(t, 16, map[string]string{"autovacuum": "off"})
	nodes := newCluster(t, 3, "--direct", "1")
	nodes[0].Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	p.primary.MustSQL(t, "postgres", "create table t (i int)")
	commit := func() string {
		return p.primary.MustSQL(t, "postgres", "set synchronous_commit = off", "insert into t values (1) returning xmin::text")[0][0]
	}
	reader := certificate(t, nodes[0], "ann", "reader")
	check := func(n *nodetest.Node, xid string) {
		t.Helper()
		r, err := pb.NewPageServiceClient(connectAs(t, n.Address(), reader)).ResolveTarget(t.Context(), &pb.ResolveTargetRequest{CatchUpMs: 30_000})
		if err != nil || r.GetStale() != "" || len(r.Around) == 0 || fmt.Sprint(r.Around[0].Xid) != xid {
			t.Errorf("node %s, after transaction %s: %v, error %v", n.Address(), xid, r, err)
		}
	}
	var xid string
	for _, n := range nodes {
		xid = commit()
		check(n, xid)
	}
	resume := pauseBackend(t, p.primary, "background writer")
	flushPartOfARecord(t, p.primary)
	for _, n := range nodes {
		check(n, xid)
	}
	resume()

	noError(t, p.primary.Stop(t.Context(), pgtest.Fast))
	p.promote()
	mustBeCurrent(t, nodes[0], " "+commit()+" ", "lsn")

	// Without a quorum no lease is granted, but reads go on.
	caughtUp(t, nodes[0], p.primary)
	nodes[1].Kill9()
	nodes[2].Kill9()
	nodes[0].Must(t, "changes", "--timeout", "5s")
	nodes[0].Must(t, "rel", "find", "t", "--timeout", "5s")
}
