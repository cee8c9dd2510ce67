//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/nodetest"
	"everpage/deploy/pgtest"
	"everpage/deploy/postgres"
	"everpage/deploy/rowtest"
	"everpage/wal/pg"
)

func TestRowsOnEachMajor(t *testing.T) {
	for major := postgres.Oldest; major <= postgres.Newest; major++ {
		for _, level := range []string{"logical", "replica"} {
			t.Run(fmt.Sprintf("%d-%s", major, level), func(t *testing.T) {
				t.Parallel()
				rowsOnOneNode(t, major, level, 0)
			})
		}
	}
}

// TestRowsOnThreeNodes keeps two replicas of each shard, so that no node has all pages.
func TestRowsOnThreeNodes(t *testing.T) {
	t.Parallel()
	s := newPrimary(t, rowsSettings("logical"))
	p := newRowsProof(t, s)
	nodes := []*nodetest.Node{newNode(t, "--shards", "6", "--replicas", "2")}
	nodes = append(nodes, newNode(t, "--node", "node2", "--join", nodes[0].Address()), newNode(t, "--node", "node3", "--join", nodes[0].Address()))
	attach(t, nodes[0], s)
	settled(t, nodes[0], map[string]int{"node1": 4, "node2": 4, "node3": 4})
	commits := p.run(s, rowsWorkload)
	for _, n := range nodes {
		caughtUp(t, n, s)
	}
	p.check(nodes[p.random.IntN(len(nodes))], commits, 0)
}

// rowsLoseWAL has the primary write until the node no longer has the WAL up to an LSN.
func rowsLoseWAL(t *testing.T, n *nodetest.Node, s *pgtest.Server, upTo pg.LSN, each func()) {
	t.Helper()
	segment := s.MustSQL(t, "postgres", fmt.Sprintf("select pg_walfile_name('%s')", upTo))[0][0]
	s.MustSQL(t, "postgres", "create table filler (v text)")
	eventually(t, "the workload's WAL is gone", func() (bool, string) {
		s.MustSQL(t, "postgres", "insert into filler select repeat(md5(i::text), 30) from generate_series(1, 3000) i", "select pg_switch_wal()", "checkpoint")
		caughtUp(t, n, s)
		each()
		r := n.Run(t.Context(), "wal", "fetch", segment, filepath.Join(t.TempDir(), segment), "--wait", "1s")
		return r.Code != 0, r.Stderr
	})
}

// TestRowsAfterCollection moves the horizon past the first write of a transaction that commits later, and has the node
// delete the WAL of the whole workload.
func TestRowsAfterCollection(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t, rowsSettings("logical")), newNode(t, "--memtable-size", "2000000", "--wal-keep-size", "1")
	attach(t, n, s)
	p := newRowsProof(t, s)
	commits := p.run(s, rowsWorkload)
	rowsLoseWAL(t, n, s, caughtUp(t, n, s), func() {})
	horizon := commits[0].After
	lease(t, newClient(t, n), horizon)
	n.Must(t, "retention", "set", "1kB")
	eventually(t, "garbage is collected up to the lease", func() (bool, string) {
		w, status := windowOf(t, n), n.Must(t, "status")
		return w.Oldest == horizon && strings.Contains(status, "completed garbage collection below"), fmt.Sprintf("%+v\n%s", w, status)
	})
	n.Must(t, "gc")
	p.check(n, commits, 0)
}

// TestRowsFromTheStoreAlone loses the primary and the node after the object store has deleted the workload's WAL.
func TestRowsFromTheStoreAlone(t *testing.T) {
	t.Parallel()
	s, b := newPrimary(t, rowsSettings("logical")), newBackedUp(t, "--wal-keep-size", "1")
	p := newRowsProof(t, s)
	attach(t, b.node, s)
	commits := p.run(s, rowsWorkload)
	end := caughtUp(t, b.node, s)
	rowsLoseWAL(t, b.node, s, end, func() {
		backupList(t, b.node, "backup", "now")
		b.node.Must(t, "gc")
	})
	b.node.Kill9()
	if err := s.Stop(t.Context(), pgtest.Immediate); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(b.node.Data()); err != nil {
		t.Fatal(err)
	}
	n := b.recovered(t)
	waitReadable(t, n, end)
	p.check(n, commits, 0)
}

// TestRowsAcrossFailover runs half of the traps on each side of a failover. The new primary reuses the IDs of
// transactions that were lost, and those remain readable on the old branch.
func TestRowsAcrossFailover(t *testing.T) {
	t.Parallel()
	servers, n := newPair(t, pgtest.DefaultMajor, rowsSettings("logical")), newNode(t)
	servers.primary.MustSQL(t, "postgres", "create table log (i int)")
	p := newRowsProof(t, servers.primary)
	n.Must(t, "attach", servers.conninfo(), "--wait", "--quiet")
	before := p.run(servers.primary, rowtest.Phase{WarmUp: 3, Traps: 0.5, Random: 5})
	servers.cut()
	lost := p.run(servers.primary, rowtest.Phase{Random: 8})
	caughtUp(t, n, servers.primary)
	if err := servers.primary.Stop(t.Context(), pgtest.Fast); err != nil {
		t.Fatal(err)
	}
	servers.promote()
	onBranch(t, n, 2, 2)
	after := p.run(servers.primary, rowtest.Phase{Traps: 1, Random: 8})
	caughtUp(t, n, servers.primary)
	p.check(n, slices.Concat(before, after), 0)
	p.check(n, slices.Concat(before[len(before)-1:], lost), 6, "--branch", "1")
}
