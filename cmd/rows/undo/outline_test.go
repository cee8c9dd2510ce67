package undo_test

import (
	"fmt"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

// wantOutline looks for a text in the loaded rows, the flags and the obstacle. Their source cannot start a clone.
func wantOutline(t *testing.T, r *recording.Recording, now recording.Commit, want string, xids ...pg.TransactionID) {
	t.Helper()
	source := &rowchange.Source{Pages: r.Pages}
	set, err := source.Select(t.Context(), rowchange.Selection{Branch: now.Branch, XIDs: xids})
	succeed(t, err)
	outline, err := plan.NewOutline(t.Context(), source, now.Position, set)
	succeed(t, err)
	reverts, err := outline.RevertsDefinitions(t.Context())
	succeed(t, err)
	load, err := outline.Load(t.Context())
	succeed(t, err)
	var flags []string
	if load.Rows > 0 {
		flags = append(flags, fmt.Sprint(load.Rows, " loaded"))
	}
	if reverts {
		flags = append(flags, "--revert-definitions")
	}
	obstacle, err := outline.Obstacle(t.Context())
	succeed(t, err)
	if got := fmt.Sprint(flags, obstacle); !strings.Contains(got, want) {
		t.Errorf("transactions %v: got %s, want %s", xids, got, want)
	}
}

func TestOutlineOfDroppedDatabase(t *testing.T) {
	r := recording.New(t, "create database app")
	var now recording.Commit
	run := func(database, sql string) pg.TransactionID {
		r.Primary.MustSQL(t, database, sql)
		now = r.Commit("select pg_logical_emit_message(true, 'test', '')")
		return now.XID - 1
	}
	earlier := run("app", threeRows)
	drop := run("postgres", "drop database app (force)")
	wantOutline(t, r, now, "[] <nil>", drop)
	wantOutline(t, r, now, "cannot be undone together with its drop", earlier, drop)
	create := run("postgres", "create database app")
	seed := run("app", threeRows)
	wantOutline(t, r, now, "[] <nil>", drop)
	wantOutline(t, r, now, "[3 loaded] <nil>", drop, create, seed)
	run("app", "create unlogged table cache ()")
	again := run("postgres", "drop database app (force)")
	wantOutline(t, r, now, "not in the WAL true", again)
	run("postgres", "create database app template template0 encoding 'LATIN1' locale 'C'")
	wantOutline(t, r, now, "another encoding", drop)
}

// A rename is reverted only if the version tells that it belongs to a rollback.
func TestOutlineOfVersionedMigration(t *testing.T) {
	r := recording.New(t, `create table t (c0 int); create function f() returns int return 1;
		create table alembic_version (version_num varchar(32) primary key); insert into alembic_version values ('3');
		create table schema_migrations (version bigint primary key, dirty bool); insert into schema_migrations values (9, false)`)
	const keeps, reverts = "[] <nil>", "[--revert-definitions] <nil>"
	migration := r.Commit("create or replace function f() returns int return 2; update alembic_version set version_num = '2'")
	wantOutline(t, r, migration, reverts, migration.XID)

	for i, c := range []struct{ record, want string }{
		{"update alembic_version set version_num = '1'", keeps},
		{"delete from alembic_version", reverts},
		{"update schema_migrations set version = 10", keeps},
		{"truncate schema_migrations; insert into schema_migrations values (9, false)", reverts},
	} {
		migration = r.Commit(fmt.Sprintf("alter table t rename c%d to c%d; %s", i, i+1, c.record))
		wantOutline(t, r, migration, c.want, migration.XID)
	}
	later := r.Commit("update schema_migrations set version = 11")
	wantOutline(t, r, later, keeps, migration.XID)
}
