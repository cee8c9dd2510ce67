package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

// TestTwoMajorsSideBySide_Slow: a server of 17 and then one of 18, both on timeline 1 with the same LSNs and file
// numbers. Every page of both is right: while the second one is followed, after a crash, and in a cluster that is made
// of the object store alone.
func TestTwoMajorsSideBySide_Slow(t *testing.T) {
	t.Parallel()
	store := "file://" + filepath.Join(t.TempDir(), "store")
	args := []string{"--store", store, "--archive-every", "300ms", "--backup-every", "1s"}
	n := newNode(t, args...)
	refused(t, n, 3, []string{"lineage 1 does not exist"}, "history", "drop", "1", "--yes")
	var servers []*pgtest.Server
	for i, major := range []int{17, 18} {
		s := pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings(map[string]string{"autovacuum": "off"})})
		servers = append(servers, s)
		attach(t, n, s)
		s.MustSQL(t, "postgres", "create table t (i int primary key, v text)", fmt.Sprintf("insert into t select i, repeat('%d', 50) from generate_series(1, 3000) i", major),
			"update t set v = v || i where i % 3 = 0", "delete from t where i % 7 = 0", "vacuum t")
		s.MustSQL(t, "postgres", fmt.Sprintf("select pg_create_restore_point('of %d')", major))
		compareStopped(t, n, s)
		if i == 0 {
			n.Must(t, "detach")
			n.Must(t, "backup", "now")
		}
	}
	compareBranch(t, n, 1, servers[0])
	n.Kill9()
	noError(t, n.StartAgain(t.Context()))
	for i, s := range servers {
		compareBranch(t, n, uint32(i+1), s)
	}
	n.Must(t, "check", "--quiet")

	// What only one history has is found there.
	wantText(t, n.Must(t, "restore", filepath.Join(t.TempDir(), "old"), "--name", "of 17"), "restored PostgreSQL 17", "on lineage 1")

	n.Must(t, "backup", "now")
	n.Kill9()
	again := newNode(t, append([]string{"--recover", "--node", "recovered"}, args...)...)
	for i, s := range servers {
		compareBranch(t, again, uint32(i+1), s)
	}

	// Nobody deletes a history without saying so, and a deletion can be taken back.
	refused(t, again, 2, []string{"--yes"}, "history", "drop", "1")
	refused(t, again, 1, []string{"everpage detach"}, "history", "drop", "2", "--yes")
	wantText(t, again.Must(t, "history", "drop", "1", "--yes"), "PostgreSQL 17", "undrop 1")
	wantText(t, again.Must(t, "history", "list"), "deleted; data is removed in")
	again.Must(t, "history", "undrop", "1")
	compareBranch(t, again, 1, servers[0])
}

// TestHistoryEndsForACluster_Slow: three nodes are away while the primary removes WAL that they need. One takes a new
// base backup, the others get it from there, and each node still has the old history, with what only one of them had
// received of it.
func TestHistoryEndsForACluster_Slow(t *testing.T) {
	t.Parallel()
	s := newPrimary(t, map[string]string{"autovacuum": "off", "max_slot_wal_keep_size": "32MB", "min_wal_size": "32MB", "max_wal_size": "32MB"})
	paths := fillTables(t, s, 3000)
	nodes := newCluster(t, 3)
	attach(t, nodes[0], s)
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	nodes[2].Kill9()
	s.MustSQL(t, "postgres", "update f0 set v = v || 'x' where i % 3 = 0")
	at := caughtUp(t, nodes[0], s)
	caughtUp(t, nodes[1], s)
	for _, n := range nodes[:2] {
		n.Kill9()
	}
	for range 5 {
		s.MustSQL(t, "postgres", "update f1 set v = v || 'y'", "select pg_switch_wal()", "checkpoint")
	}
	for _, n := range nodes {
		noError(t, n.StartAgain(t.Context()))
	}
	for _, n := range nodes {
		onBranch(t, n, 2, 1)
	}
	s.MustSQL(t, "postgres", "update f2 set v = v || 'z' where i % 7 = 0")
	newest := caughtUp(t, nodes[0], s)
	for _, n := range nodes[1:] {
		caughtUp(t, n, s)
	}
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	same(t, nodes, paths, newest.String())
	for _, path := range paths {
		var first string
		for i, n := range nodes {
			page := n.Must(t, "page", "get", path, "0", "--branch", "1", "--lsn", at.String(), "--format", "raw")
			if i == 0 {
				first = page
			} else if page != first {
				t.Errorf("page 0 of %s at %s of the old history differs on node %d", path, at, i+1)
			}
		}
	}
	for _, n := range nodes {
		n.Must(t, "check", "--quiet")
	}
	compareStopped(t, nodes[1], s)
}

// TestAnUpgradeIsTakenBack_Slow: the old server is started at its address again, and attached. Each node of a cluster goes on with the history that it had.
func TestAnUpgradeIsTakenBack_Slow(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3)
	config := pgtest.Config{Major: 17, Settings: primarySettings(map[string]string{"autovacuum": "off"})}
	old := pgtest.New(t, config)
	paths := fillTables(t, old, 2000)
	attach(t, nodes[0], old)
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	compareStopped(t, nodes[0], old)
	config.Major, config.Port = 18, old.Port()
	upgraded := pgtest.New(t, config)
	fillTables(t, upgraded, 1000)
	attach(t, nodes[1], upgraded)
	compareStopped(t, nodes[1], upgraded)
	client := newClient(t, nodes[2]) // it has seen branch 2, and lives on
	if _, err := client.Map(t.Context()); err != nil {
		t.Fatal(err)
	}

	noError(t, old.StartAgain(t.Context()))
	attach(t, nodes[0], old)
	for _, n := range nodes {
		onBranch(t, n, 1, 1)
	}
	old.MustSQL(t, "postgres", "update f0 set v = v || 'x' where i % 3 = 0")
	at := caughtUp(t, nodes[0], old)
	for _, n := range nodes[1:] {
		caughtUp(t, n, old)
	}
	settled(t, nodes[0], map[string]int{"node1": 8, "node2": 8, "node3": 8})
	same(t, nodes, paths, at.String())
	if st, err := client.State(t.Context(), pageapi.Position{LSN: at}); err != nil || st.Branch != 1 {
		t.Errorf("a client that knew the upgraded server cannot read main as lineage 1: %v", err)
	}
	compareStopped(t, nodes[2], old)
	compareBranch(t, nodes[0], 2, upgraded)
	for _, n := range nodes {
		n.Must(t, "check", "--quiet")
	}
}
