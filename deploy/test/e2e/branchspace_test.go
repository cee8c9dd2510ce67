package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/pgtest"
)

func TestBranchKeepsFreeSpace_Slow(t *testing.T) {
	t.Parallel()
	n := newNode(t)
	primary := pgtest.New(t, pgtest.Config{InitdbArgs: []string{"--data-checksums"}, Settings: primarySettings(map[string]string{"autovacuum": "off"})})
	primary.MustSQL(t, "postgres", "create extension pg_freespacemap", "set allow_in_place_tablespaces = on", "create tablespace other location ''")
	attach(t, n, primary) // the tablespace has no file yet
	caughtUp(t, n, primary)
	first, second := newEndpoint(t, n), newEndpoint(t, n)
	dev := first.branch(n, "create", "dev")
	const rows = "select id, repeat('x', 200) from generate_series(1, 4000) id"
	for _, table := range []string{"table kept", "table moved tablespace other", "table shrunk", "table dropped", "unlogged table emptied"} {
		mustQuery(t, dev, fmt.Sprintf("create %s as %s", table, rows))
	}
	mustQuery(t, dev, "create index ids on kept (id)")
	for _, table := range []string{"kept", "moved", "shrunk", "dropped", "emptied"} {
		mustQuery(t, dev, "delete from "+table+" where id between 1000 and 3000")
		mustQuery(t, dev, "vacuum "+table)
	}
	mustQuery(t, dev, "vacuum kept") // the index's deleted pages can be reused by now
	const space = "select array_agg(f) from unnest('{kept,moved,ids}'::regclass[]) r, pg_freespace(r) f where avail > 0"
	const size = "select pg_relation_size('kept') + pg_relation_size('moved')"
	spaceBefore, sizeBefore := mustQuery(t, dev, space), mustQuery(t, dev, size)
	first.stop(syscall.SIGTERM)

	// An epoch elsewhere outdates the first endpoint's maps.
	mustQuery(t, second.through(dev), "delete from shrunk where id > 3000; drop table dropped")
	mustQuery(t, second.through(dev), "vacuum (disable_page_skipping) shrunk")
	second.stop(syscall.SIGTERM)

	first.start()
	want(t, dev, space, spaceBefore)
	want(t, dev, "select max(pg_freespace('shrunk', b)) from generate_series(pg_relation_size('shrunk') / 8192, 200) b", "0")
	want(t, dev, "select pg_relation_size('emptied', 'fsm')", "0")
	for _, table := range []string{"kept", "moved", "shrunk", "emptied"} {
		mustQuery(t, dev, fmt.Sprintf("insert into %s %s limit 1900", table, rows))
	}
	want(t, dev, size, sizeBefore)

	// After a crash, the maps offer pages that are in use.
	first.stop(syscall.SIGKILL)
	first.start()
	mustQuery(t, dev, "insert into kept "+rows)
	want(t, dev, "select count(*) from kept", "7899")
	mustQuery(t, dev, "create extension amcheck; select bt_index_parent_check('ids', true)")
}

// PostgreSQL 14 cannot put a link to such a location into a base backup.
func TestLongTablespaceLocation_Slow(t *testing.T) {
	t.Parallel()
	primary := pgtest.New(t, pgtest.Config{Major: 14, Settings: primarySettings()})
	location := filepath.Join(t.TempDir(), strings.Repeat("x", 100))
	noError(t, primary.MakeDir(location))
	primary.MustSQL(t, "postgres", fmt.Sprintf("create tablespace far location '%s'", location), "create table t tablespace far as select 1")
	n := newNode(t)
	attach(t, n, primary)
	dir := filepath.Join(t.TempDir(), "copy")
	n.Must(t, "restore", dir)
	_, err := os.Stat(filepath.Join(dir, mustQuery(t, primary.URI("postgres"), "select pg_relation_filepath('t')")))
	noError(t, err)
}
