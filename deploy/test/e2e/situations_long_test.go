//go:build long

package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// A situation is a way in which history can be harder to read than on one node that has just received it. A test writes
// to primary, calls happen, and then reads through node.
type situation struct {
	primary *pgtest.Server // attached; happen may replace or stop it
	node    *nodetest.Node // happen may replace it

	// happen brings the situation about. All that primary has committed after oldest remains readable.
	happen func(oldest pg.LSN)
}

// inEachSituation runs a test in parallel subtests, one for each situation, on primaries with the given settings.
func inEachSituation(t *testing.T, settings map[string]string, test func(*testing.T, *situation)) {
	for name, setUp := range map[string]func(*testing.T, map[string]string) *situation{
		"three nodes": onThreeNodes, "collection": afterCollection, "store alone": fromTheStoreAlone, "failover": afterFailover,
		"local history": beyondLocalHistory,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, setUp(t, settings))
		})
	}
}

// onThreeNodes keeps two replicas of each shard, so that no node has all pages.
func onThreeNodes(t *testing.T, settings map[string]string) *situation {
	first := newNode(t, "--shards", "6", "--replicas", "2")
	nodes := []*nodetest.Node{first, newNode(t, "--node", "node2", "--join", first.Address()), newNode(t, "--node", "node3", "--join", first.Address())}
	s := &situation{primary: newPrimary(t, settings), node: first}
	attach(t, first, s.primary)
	settled(t, first, map[string]int{"node1": 4, "node2": 4, "node3": 4})
	s.happen = func(pg.LSN) {
		for _, s.node = range nodes {
			caughtUp(t, s.node, s.primary)
		}
	}
	return s
}

// afterCollection has the node delete all WAL so far, and collect the page versions before oldest.
func afterCollection(t *testing.T, settings map[string]string) *situation {
	n := newNode(t, "--memtable-size", "2000000", "--wal-keep-size", "1")
	s := &situation{primary: newPrimary(t, settings), node: n}
	attach(t, n, s.primary)
	s.happen = func(oldest pg.LSN) {
		s.loseWAL(t, func() {})
		lease(t, newClient(t, n), oldest)
		n.Must(t, "retention", "set", "1kB")
		eventually(t, "garbage is collected up to the lease", func() (bool, string) {
			w, status := windowOf(t, n), n.Must(t, "status")
			return w.Oldest == oldest && strings.Contains(status, "completed garbage collection below"), fmt.Sprintf("%+v\n%s", w, status)
		})
		n.Must(t, "gc")
	}
	return s
}

// fromTheStoreAlone loses the primary and the node after the object store has deleted all WAL so far, and starts another
// node with --recover.
func fromTheStoreAlone(t *testing.T, settings map[string]string) *situation {
	b := newBackedUp(t, "--wal-keep-size", "1")
	s := &situation{primary: newPrimary(t, settings), node: b.node}
	attach(t, b.node, s.primary)
	s.happen = func(pg.LSN) {
		end := s.loseWAL(t, func() {
			backupList(t, b.node, "backup", "now")
			b.node.Must(t, "gc")
		})
		b.node.Kill9()
		noError(t, s.primary.Stop(t.Context(), pgtest.Immediate))
		noError(t, os.RemoveAll(b.node.Data()))
		s.node = b.recovered(t)
		waitReadable(t, s.node, end)
	}
	return s
}

// beyondLocalHistory has the node give up all versions so far but the current pages.
func beyondLocalHistory(t *testing.T, settings map[string]string) *situation {
	s := &situation{primary: newPrimary(t, settings), node: newNode(t, localHistoryArgs(t)...)}
	attach(t, s.node, s.primary)
	s.happen = func(pg.LSN) {
		end := caughtUp(t, s.node, s.primary)
		s.primary.MustSQL(t, "postgres", "create table filler (v text)")
		caughtUp(t, s.node, s.primary)
		trimmedBeyond(t, s.node, end)
	}
	return s
}

// afterFailover promotes a standby that has all commits. The history so far is then on the parent of the main branch.
func afterFailover(t *testing.T, settings map[string]string) *situation {
	servers := newPair(t, pgtest.DefaultMajor, settings)
	s := &situation{primary: servers.primary, node: newNode(t)}
	s.primary.MustSQL(t, "postgres", "create table log (i int)")
	s.node.Must(t, "attach", servers.conninfo(), "--wait", "--quiet")
	s.happen = func(pg.LSN) {
		servers.cut()
		caughtUp(t, s.node, s.primary)
		noError(t, s.primary.Stop(t.Context(), pgtest.Fast))
		servers.promote()
		s.primary = servers.primary
		onBranch(t, s.node, 2, 2)
		caughtUp(t, s.node, s.primary)
	}
	return s
}

// loseWAL has the primary write until the node no longer has the WAL so far, whose end it returns.
func (s *situation) loseWAL(t *testing.T, each func()) pg.LSN {
	t.Helper()
	end := caughtUp(t, s.node, s.primary)
	segment := s.primary.MustSQL(t, "postgres", fmt.Sprintf("select pg_walfile_name('%s')", end))[0][0]
	s.primary.MustSQL(t, "postgres", "create table filler (v text)")
	eventually(t, "the workload's WAL is gone", func() (bool, string) {
		s.primary.MustSQL(t, "postgres", "insert into filler select repeat(md5(i::text), 30) from generate_series(1, 3000) i", "select pg_switch_wal()", "checkpoint")
		caughtUp(t, s.node, s.primary)
		each()
		r := s.node.Run(t.Context(), "wal", "fetch", segment, filepath.Join(t.TempDir(), segment), "--wait", "1s")
		return r.Code != 0, r.Stderr
	})
	return end
}
