package e2e

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// blockWindow is a range of WAL with what PostgreSQL said was done in it.
type blockWindow struct {
	after, at pg.LSN
	blocks    map[pg.RelFileLocator][]pg.BlockNumber
	xids      []pg.TransactionID
}

// blockTables creates tables whose rows stay on their pages when updated, and returns their files.
func blockTables(t *testing.T, s *pgtest.Server) (files []pg.RelFileLocator) {
	t.Helper()
	for i := range 3 {
		row := s.MustSQL(t, "postgres",
			fmt.Sprintf("create table b%d with (fillfactor = 40) as select i, 0 v, repeat('x', 200) pad from generate_series(1, 1500) i", i),
			fmt.Sprintf("vacuum freeze b%d", i),
			fmt.Sprintf("create index on b%d (i)", i),
			fmt.Sprintf("select pg_relation_filenode('b%d'), oid from pg_database where datname = 'postgres'", i))[0]
		files = append(files, pg.RelFileLocator{Spc: pg.DefaultTablespace, DB: parseUint32(t, row[1]), Rel: parseUint32(t, row[0])})
	}
	return files
}

func parseUint32(t *testing.T, text string) uint32 {
	t.Helper()
	n, err := strconv.ParseUint(text, 10, 32)
	noError(t, err)
	return uint32(n)
}

// updateBlocks updates every nth row of each table, one transaction for each table, and rolls another one back.
func updateBlocks(t *testing.T, s *pgtest.Server, files []pg.RelFileLocator, nth int) blockWindow {
	t.Helper()
	w := blockWindow{after: flushed(t, s), blocks: map[pg.RelFileLocator][]pg.BlockNumber{}}
	s.MustSQL(t, "postgres", "begin", "select pg_current_xact_id()", "rollback")
	for i, file := range files {
		rows := s.MustSQL(t, "postgres", "set enable_seqscan = off", // which would prune other pages
			fmt.Sprintf("update b%d set v = v + 1 where i = any(array(select generate_series(%d, 1500, %d))) returning (ctid::text::point)[0], xmin", i, i+1, nth))
		for _, row := range rows {
			w.blocks[file] = append(w.blocks[file], parseUint32(t, row[0]))
		}
		w.xids = append(w.xids, parseUint32(t, rows[0][1]))
	}
	w.at = flushed(t, s)
	return w
}

func listChanged(t *testing.T, c *pageapi.Client, w blockWindow, files []pg.RelFileLocator) map[pg.RelFileLocator][]pg.BlockNumber {
	t.Helper()
	got := map[pg.RelFileLocator][]pg.BlockNumber{}
	err := c.ChangedBlocks(t.Context(), pageapi.Position{LSN: w.at}, w.after, files, func(file pg.RelFileLocator, blocks []pg.BlockNumber) error {
		got[file] = blocks
		return nil
	})
	if err != nil {
		t.Fatalf("changed blocks in (%s, %s]: %v", w.after, w.at, err)
	}
	return got
}

// check requires exactly the window's blocks and commits.
func (w blockWindow) check(t *testing.T, c *pageapi.Client, files []pg.RelFileLocator) {
	t.Helper()
	for _, asked := range [][]pg.RelFileLocator{files, nil} {
		got := listChanged(t, c, w, asked)
		for _, file := range files {
			if want := slices.Compact(slices.Sorted(slices.Values(w.blocks[file]))); !slices.Equal(got[file], want) {
				t.Fatalf("changed blocks of %s in (%s, %s]: got %v, want %v", file, w.after, w.at, got[file], want)
			}
		}
	}
	byXID, err := c.CommitsOf(t.Context(), pageapi.Position{LSN: w.at}, append([]pg.TransactionID{w.xids[0] - 1}, w.xids...))
	if err != nil || len(byXID) != len(w.xids) {
		t.Fatalf("commits of %v and of the abort before them: %v, %v", w.xids, byXID, err)
	}
	var xids []pg.TransactionID
	err = c.Commits(t.Context(), pageapi.Position{LSN: w.at}, w.after, func(commit pageapi.Commit) error {
		if xids = append(xids, commit.XID); commit != byXID[commit.XID] {
			t.Errorf("commit %+v was found by xid as %+v", commit, byXID[commit.XID])
		}
		return nil
	})
	if err != nil || !slices.Equal(xids, w.xids) {
		t.Fatalf("commits in (%s, %s]: got %v, %v, want %v", w.after, w.at, xids, err, w.xids)
	}
}

// then joins a window with a later one.
func (w blockWindow) then(later blockWindow) blockWindow {
	both := blockWindow{after: w.after, at: later.at, xids: slices.Concat(w.xids, later.xids), blocks: map[pg.RelFileLocator][]pg.BlockNumber{}}
	for file := range w.blocks {
		both.blocks[file] = slices.Concat(w.blocks[file], later.blocks[file])
	}
	return both
}

// No node has all shards. The answers stay exact while shards and a chunk move, across a failover, and without a node.
func TestChangedBlocksOfACluster_Slow(t *testing.T) {
	t.Parallel()
	p := newPair(t, pgtest.DefaultMajor, nil)
	p.primary.MustSQL(t, "postgres", "create table log (i int)")
	files := blockTables(t, p.primary)
	nodes := newCluster(t, 1, "--replicas", "2")
	nodes[0].Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	p.primary.MustSQL(t, "postgres", "insert into log values (1)") // flushes the end of the base backup
	c := newClient(t, nodes[0])
	first := updateBlocks(t, p.primary, files, 101)
	first.check(t, c, files)

	nodes = append(nodes, joinNode(t, "node2", nodes[0]), joinNode(t, "node3", nodes[0]))
	eventually(t, "the shards are spread over three nodes", func() (bool, string) {
		first.check(t, c, files) // with a shard map that is out of date
		first.check(t, newClient(t, nodes[2]), files)
		list := nodeList(t, nodes[0])
		return len(list) == 3 && !slices.ContainsFunc(list, func(m nodetest.Member) bool { return m.Full < 5 || m.Full > 6 || m.Joining > 0 }), fmt.Sprintf("%+v", list)
	})

	path := p.primary.MustSQL(t, "postgres", "select pg_relation_filepath('b0')")[0][0]
	var view chunkView
	show := func() []string {
		noError(t, nodes[0].JSON(t.Context(), &view, "chunk", "show", path))
		var names []string
		for _, r := range view.Replicas {
			names = append(names, r.Node)
		}
		return names
	}
	owners := show()
	other := slices.DeleteFunc([]string{"node1", "node2", "node3"}, func(name string) bool { return slices.Contains(owners, name) })[0]
	nodes[0].Must(t, "chunk", "move", path, other, "--from", owners[0])
	eventually(t, "the chunk has moved", func() (bool, string) {
		first.check(t, c, files)
		return !slices.Contains(show(), owners[0]), fmt.Sprintf("%+v", view)
	})

	// What the old primary does after the cut is on the parent branch only.
	second := updateBlocks(t, p.primary, files, 131)
	noError(t, p.standby.WaitReplayed(t.Context(), second.at.String()))
	p.standby.MustSQL(t, "postgres", "alter system set primary_conninfo = ''", "select pg_reload_conf()")
	noError(t, p.standby.WaitTrue(t.Context(), "select count(*) = 0 from pg_stat_wal_receiver"))
	waitReadable(t, nodes[0], updateBlocks(t, p.primary, files, 7).at)
	noError(t, p.primary.Stop(t.Context(), pgtest.Immediate))
	p.promote()
	third := updateBlocks(t, p.primary, files, 173)
	for _, n := range nodes {
		onBranch(t, n, 2, 2)
		waitReadable(t, n, third.at)
	}
	all := first.then(second).then(third)
	for _, w := range []blockWindow{first, second, all} {
		w.check(t, c, files)
	}
	nodes[1].Kill9()
	all.check(t, c, files)
}

// A node that has only the object store gives the same answers, and a copied database has changed in every block.
func TestChangedBlocksAfterRecovery_Slow(t *testing.T) {
	t.Parallel()
	s, b := newPrimary(t, map[string]string{"autovacuum": "off"}), newBackedUp(t)
	attach(t, b.node, s)
	files := blockTables(t, s)
	first := updateBlocks(t, s, files, 101)
	waitReadable(t, b.node, first.at)
	backupList(t, b.node, "backup", "now")
	second := updateBlocks(t, s, files, 131)
	s.MustSQL(t, "postgres", "create database copied strategy file_copy")
	row := s.MustSQL(t, "copied", "select pg_relation_filenode('pg_proc'), oid from pg_database where datname = 'copied'")[0]
	copied := pg.RelFileLocator{Spc: pg.DefaultTablespace, DB: parseUint32(t, row[1]), Rel: parseUint32(t, row[0])}
	end := caughtUp(t, b.node, s)
	backupList(t, b.node, "backup", "now")
	b.node.Kill9()
	noError(t, s.Stop(t.Context(), pgtest.Immediate))

	n := b.recovered(t)
	c := newClient(t, n)
	waitReadable(t, n, end)
	for range 2 {
		for _, w := range []blockWindow{first, second, first.then(second)} {
			w.check(t, c, files)
		}
		restored(t, n)
	}
	size, _, err := c.RelSize(t.Context(), pageapi.Position{LSN: end}, pg.RelFork{RelFileLocator: copied})
	if got := listChanged(t, c, blockWindow{after: second.at, at: end}, []pg.RelFileLocator{copied})[copied]; err != nil || size == 0 || len(got) != int(size) {
		t.Errorf("%d of the %d blocks of a copied table are listed: %v", len(got), size, err)
	}

	none := func(pg.RelFileLocator, []pg.BlockNumber) error { return nil }
	for after, want := range map[pg.LSN]pageapi.Code{1: pageapi.OutOfWindow, end + 8: pageapi.Invalid, end: pageapi.OK} {
		if err := c.ChangedBlocks(t.Context(), pageapi.Position{LSN: end}, after, nil, none); pageapi.CodeOf(err) != want {
			t.Errorf("changed blocks after %s: %v, want %s", after, err, want)
		}
		if err := c.Commits(t.Context(), pageapi.Position{LSN: end}, after, func(pageapi.Commit) error { return nil }); pageapi.CodeOf(err) != want {
			t.Errorf("commits after %s: %v, want %s", after, err, want)
		}
	}
}

// page history names the transaction of a delta and the time of its commit, and neither for an image.
func TestPageHistoryShowsTransactions(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t, map[string]string{"autovacuum": "off"}), newNode(t)
	attach(t, n, s)
	insert := func(end string) uint32 {
		conn, err := s.Conn(t.Context(), "postgres")
		noError(t, err)
		defer conn.Close(t.Context())
		results, err := conn.PgConn().Exec(t.Context(), "begin; insert into h values (1) returning xmin; "+end).ReadAll()
		noError(t, err)
		return parseUint32(t, string(results[1].Rows[0][0]))
	}
	s.MustSQL(t, "postgres", "create table h (i int)")
	committed, aborted := insert("commit"), insert("rollback")
	s.MustSQL(t, "postgres", "checkpoint")
	insert("commit")
	caughtUp(t, n, s)

	var versions []struct {
		Kind, Time string
		XID        uint32
	}
	if err := n.JSON(t.Context(), &versions, "page", "history", "postgres.public.h", "0"); err != nil || len(versions) != 3 {
		t.Fatalf("versions %+v: %v", versions, err)
	}
	if v := versions[0]; v.Kind != "image" || v.XID != 0 || v.Time != "" {
		t.Errorf("the image is %+v", v)
	}
	if v := versions[1]; v.XID != aborted || v.Time != "" {
		t.Errorf("the insert of aborted transaction %d is %+v", aborted, v)
	}
	v := versions[2]
	if v.XID != committed || s.MustSQL(t, "postgres", fmt.Sprintf("select pg_xact_commit_timestamp('%d') = '%s'", committed, v.Time))[0][0] != "t" {
		t.Errorf("the insert of transaction %d is %+v", committed, v)
	}
	text := n.Must(t, "page", "history", "postgres.public.h", "0")
	if !strings.Contains(text, fmt.Sprintf("%d  %s", committed, v.Time)) {
		t.Errorf("transaction %d and its time are missing in:\n%s", committed, text)
	}
}
