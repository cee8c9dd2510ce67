package e2e

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

func TestMovedPrimaryKeepsFreeSpace_Slow(t *testing.T) {
	t.Parallel()
	s := newSuccession(t, "node1", newNode(t, "--store", "file://"+t.TempDir()))
	reconfigure(t, s.primary, "wal_keep_size", "0")
	s.node.Must(t, "backup", "now")
	var server *pgtest.Server
	move := func(name string, carried bool, flags ...string) {
		t.Helper()
		text := output(t, s.node, s.takeOver(name, flags...)...)
		if strings.Contains(text, "--disable-page-skipping") == carried {
			t.Fatalf("want the maps to be carried to %s: %v", name, carried)
		}
		server = s.start(name, s.spare)
		commitSynchronously(t, server)
	}
	run := func(statements ...string) {
		t.Helper()
		server.MustSQL(t, "postgres", statements...)
	}
	small := []string{"--mount", "--disk", "256MB"}
	move("first", false, small...)
	noError(t, s.primary.Kill9(t.Context()))

	const rows = "select id, repeat('x', 200) from generate_series(1, 4000) id"
	noError(t, server.MakeDir(s.dir("space")))
	run("create extension pg_freespacemap", fmt.Sprintf("create tablespace other location '%s'", s.dir("space")))
	for _, table := range []string{"table near", "table far tablespace other", "table late", "table shrunk", "unlogged table emptied"} {
		run(fmt.Sprintf("create %s as %s", table, rows))
	}
	free := func(tables ...string) {
		for _, table := range tables {
			run("delete from " + table + " where id between 1000 and 3000")
			eventually(t, "no snapshot of a node retains the rows", func() (bool, string) {
				run("vacuum " + table)
				freed := mustQuery(t, server.URI("postgres"), fmt.Sprintf("select pg_freespace('%s', 50) > 4000", table))
				return freed == "t", freed
			})
		}
	}
	wantReuse := func(tables ...string) {
		t.Helper()
		for _, table := range tables {
			size := fmt.Sprintf("select pg_relation_size('%s')", table)
			before := mustQuery(t, server.URI("postgres"), size)
			run(fmt.Sprintf("insert into %s %s limit 600", table, rows))
			want(t, server.URI("postgres"), size, before)
		}
	}
	awaitMaps := watchFreeSpace(t, s, server)
	free("near", "far", "shrunk", "emptied")
	noError(t, server.Stop(t.Context(), pgtest.Fast))
	awaitMaps()
	move("second", true, small...)
	awaitMaps = watchFreeSpace(t, s, server)
	want(t, server.URI("postgres"), "select pg_relation_size('emptied', 'fsm')", "0")

	// After the crash, the maps offer pages that are full or gone.
	free("late")
	run("checkpoint")
	awaitMaps()
	wantReuse("near", "far")
	run("delete from shrunk where id > 3000", "vacuum shrunk")
	commitSynchronously(t, server)
	noError(t, server.Kill9(t.Context()))
	move("third", true, small...)
	wantReuse("near", "far", "late")
	want(t, server.URI("postgres"), "select max(pg_freespace('shrunk', b)) from generate_series(pg_relation_size('shrunk') / 8192, 200) b", "0")

	watchFreeSpace(t, s, server)
	noError(t, server.Stop(t.Context(), pgtest.Fast))
	move("plain", true)
	wantReuse("near", "far", "late")
}

// watchFreeSpace waits until the node has maps of a server, and returns a function that waits for them to change.
func watchFreeSpace(t *testing.T, s *succession, server *pgtest.Server) (awaitChange func()) {
	const identity = "select system_identifier || ' ' || timeline_id from pg_control_system(), pg_control_checkpoint()"
	var key pageapi.FreeSpaceKey
	_, err := fmt.Sscan(mustQuery(t, server.URI("postgres"), identity), &key.SystemID, &key.Timeline)
	noError(t, err)
	client := newClient(t, s.node)
	var known []byte
	awaitChange = func() {
		eventually(t, "the node has new free space maps", func() (bool, string) {
			maps, err := client.GetFreeSpace(t.Context(), key)
			noError(t, err)
			changed := !bytes.Equal(maps, known)
			known = maps
			return changed, ""
		})
	}
	awaitChange()
	return awaitChange
}

func TestFreeSpaceOnSeveralNodes_Slow(t *testing.T) {
	t.Parallel()
	nodes := newCluster(t, 3, "--dead-after", "10m")
	s := newSuccession(t, "", nodes...)
	ctx, client := withPatience(t), newClient(t, s.node)
	latest, err := client.Snapshot(ctx, pageapi.Position{})
	noError(t, err)
	for _, role := range []pageapi.MountRole{pageapi.MountPrimary, pageapi.MountCopy} {
		reportMount(t, s.node, pageapi.Mount{ID: string(role), Role: role, Pos: latest.Position()})
	}
	key := pageapi.FreeSpaceKey{SystemID: 1, Timeline: 1}
	large := bytes.Repeat([]byte("several parts"), 100_000)
	eventually(t, "all nodes accept the maps", func() (bool, string) {
		err := client.PutFreeSpace(ctx, "primary", key, large)
		return err == nil, fmt.Sprint(err)
	})
	for mount, size := range map[string]int{"unknown": 1, "copy": 1, "primary": 9 << 20} {
		if client.PutFreeSpace(ctx, mount, key, make([]byte, size)) == nil {
			t.Errorf("%d bytes of the mount %q were accepted", size, mount)
		}
	}
	nodes[0].Kill9()
	got, err := client.GetFreeSpace(ctx, key)
	if err != nil || !bytes.Equal(got, large) {
		t.Errorf("got %d bytes and error %v, want %d bytes", len(got), err, len(large))
	}
}
