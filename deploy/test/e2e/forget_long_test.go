//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"everpage/chunk"
	"everpage/deploy/test/nodetest"
	"everpage/wal/pg"
)

// This file tests that a cluster forgets dropped files, which means that it deletes their last keys, and that the files
// never come back.

const (
	forgottenShards = 4
	forgottenTables = 1000 // of one file each

	// forgottenFiles lists the relation files of the current database.
	forgottenFiles = `select string_agg(file, ' ' order by file)
		from pg_database, pg_ls_dir('base/' || oid) file where datname = current_database() and file ~ '^[0-9]+$'`

	// createReused makes the same file names each time.
	createReused = "create database reused oid 900000 strategy file_copy"
)

// forgetting is a cluster with two replicas whose primary drops many tables.
type forgetting struct {
	*expiring
	nodes []*nodetest.Node
}

// start starts a node. With chunks of the default size, each file lies in one shard.
func (x *forgetting) start(args ...string) *nodetest.Node {
	return x.newNode(append(args, "--shards", fmt.Sprint(forgottenShards), "--replicas", "2", "--segment-blocks", fmt.Sprint(pg.SegmentBlocks))...)
}

// join adds a node, and waits until it has its shards.
func (x *forgetting) join() {
	name := fmt.Sprint("node", len(x.nodes)+1)
	x.nodes = append(x.nodes, x.start("--node", name, "--join", x.node.Address()))
	eventually(x.t, name+" has its shards", func() (bool, string) {
		list := nodeList(x.t, x.node)
		full := 0
		for _, m := range list {
			if m.Full == 0 || m.Joining > 0 {
				return false, fmt.Sprintf("%+v", list)
			}
			full += m.Full
		}
		return len(list) == len(x.nodes) && full == 2*forgottenShards, fmt.Sprintf("%+v", list)
	})
}

// eachTable runs a statement, in which %s is a number, for each of the many tables.
func (x *forgetting) eachTable(statement string) {
	x.sql(fmt.Sprintf("do $$ begin for i in 1..%d loop execute format('%s', i); end loop; end $$", forgottenTables, statement))
	caughtUp(x.t, x.node, x.primary)
	x.run("backup", "now")
}

// droppedKeys counts the dropped main forks of the database postgres that a node knows. It restarts the node.
func (x *forgetting) droppedKeys(n *nodetest.Node) (count int) {
	const postgresOID = 5
	t := x.t
	noError(t, n.Stop())
	store, err := chunk.Open(chunk.Options{Dir: filepath.Join(n.Data(), "store"), Redoer: nothing{}, Shards: forgottenShards})
	noError(t, err)
	p, _ := store.Progress(1)
	err = store.Forks(t.Context(), 1, p.Readable, func(f chunk.ForkState) error {
		if !f.Exists && f.Fork.DB == postgresOID && f.Fork.Fork == 0 {
			count++
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	noError(t, store.Close())
	noError(t, n.StartAgain(t.Context()))
	t.Logf("the node at %s knows %d dropped files", n.Address(), count)
	return count
}

// filesAndRows is what the database postgres has at a moment.
type filesAndRows struct{ files, rows string }

// keepNow makes a kept point.
func (x *forgetting) keepNow(name string) filesAndRows {
	x.sql("checkpoint") // it unlinks dropped files
	has := filesAndRows{x.sql(forgottenFiles)[0][0], x.sql(keptDigest)[0][0]}
	x.run("keep", "add", name, caughtUp(x.t, x.node, x.primary).String())
	return has
}

// compareRestored restores a kept point, and compares it with what the primary had.
func (x *forgetting) compareRestored(name string, had filesAndRows) {
	dir := filepath.Join(x.t.TempDir(), "restored")
	x.node.Must(x.t, "restore", dir, "--name", name)
	s := restoredServer(x.t, dir)
	defer s.Close()
	want(x.t, s.URI("postgres"), forgottenFiles, had.files)
	want(x.t, s.URI("postgres"), keptDigest, had.rows)
}

// A large table keeps the base layer of its shard from being replaced, so the nodes must search the backup. They forget
// the files of the other shards, except those that a kept point or a branch sees.
func TestDroppedFilesAreForgotten(t *testing.T) {
	shortenTimers(t)
	x := &forgetting{expiring: &expiring{t: t, primary: smallSegmentPrimary(t, 0), store: t.TempDir(), want: map[string]string{}}}
	x.sql("create function noise() returns text volatile language sql as 'select md5(random()::text)'",
		"create table hot as select id, noise() from generate_series(1, 1000) id",
		"create table cold as table hot", "create table for_point as table hot",
		"create schema quiet",
		"create table quiet.large as select random() a, random() b, random() c, random() d from generate_series(1, 600000)")
	x.node = x.start()
	x.nodes = append(x.nodes, x.node)
	attach(t, x.node, x.primary)
	x.join()
	x.join()
	before := x.keepNow("before")

	x.sql("drop table for_point", "create table for_branch as table hot")
	caughtUp(t, x.node, x.primary)
	endpoint := newEndpoint(t, x.node)
	dev := endpoint.branch(x.node, "create", "dev")
	mustQuery(t, dev, "insert into for_branch values (0, 'own') returning id")
	branchRows := mustQuery(t, dev, keptDigest)
	endpoint.stop(syscall.SIGTERM)

	x.sql("drop table for_branch", createReused)
	x.primary.MustSQL(t, "reused", "create table old (i int primary key)")
	x.eachTable("create table many%s as select random() a, random() b, random() c, random() d from generate_series(1, 500)")
	x.sql("drop database reused")
	x.eachTable("drop table many%s")
	// The first horizon must lie beyond the drop, or new base layers would keep the files' pages.
	x.sql("select pg_logical_emit_message(true, 'padding', repeat('x', 2000000))")
	caughtUp(t, x.node, x.primary)
	x.run("backup", "now")
	x.settle()
	for _, n := range x.nodes {
		eventually(t, "most dropped files are forgotten", func() (bool, string) {
			x.run("backup", "now")
			x.run("gc")
			left := x.droppedKeys(n)
			if left < forgottenTables/10 {
				t.Fatalf("only %d keys are left, although the quiet shard's layers should have pages of more files", left)
			}
			return left < forgottenTables/2, fmt.Sprint(left, " are left")
		})
	}

	x.sql(createReused)
	after := x.keepNow("after")
	compareAll := func(newBranch string) {
		x.compareRestored("before", before)
		x.compareRestored("after", after)
		endpoint := newEndpoint(t, x.node)
		want(t, endpoint.branch(x.node, "url", "dev"), keptDigest, branchRows)
		want(t, endpoint.branch(x.node, "create", newBranch, "--name", "before"), keptDigest, before.rows)
		endpoint.stop(syscall.SIGTERM)
		compareStopped(t, x.node, x.primary)
	}
	x.join()
	x.node = x.nodes[3]
	compareAll("joined")

	x.run("backup", "now")
	for _, n := range x.nodes {
		n.Kill9()
	}
	noError(t, x.primary.StartAgain(t.Context()))
	x.node = x.start("--recover")
	restored(t, x.node)
	attach(t, x.node, x.primary)
	compareAll("recovered")
	x.node.Must(t, "check")
}
