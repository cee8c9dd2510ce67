//go:build long

package e2e

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
)

func TestUndoOfWholeDatabasesInEachSituation(t *testing.T) {
	cases := map[string]func(twinScene){
		"parallel": func(s twinScene) { s.repairLoad(s.restoreOver("-j2")) },
		"plain":    twinScene.testPlainDump, "strangers": twinScene.testLoadedStrangers, "partly": twinScene.testLoadUndoneInSteps,
		"missing": twinScene.testMissingDatabase, "killed": twinScene.testKilledRebuild, "refused": twinScene.testRefusedRebuild,
		"empty": twinScene.testEmptySuccessor, "migrated": twinScene.testMigratedSuccessor, "loaded": twinScene.testLoadedSuccessor,
		"reused": twinScene.testKeysOfSuccessor, "adopted": twinScene.testEqualRowOfStranger, "extension": twinScene.testOlderExtension,
		"views": twinScene.testViewOfReloadedView, "hidden_views": twinScene.testViewBehindFunction, "definitions": twinScene.testLoadedDefinitions,
	}
	for major, release := range map[int]string{14: "", 15: "", 16: "", 17: "17.10", 18: "18.4"} { // the builds that have pg_dump
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			scene := newTwinScene(t, pgtest.Config{Major: major, Release: release})
			for name, run := range cases {
				t.Run(name, func(t *testing.T) { run(scene.in(t, name, "")) })
			}
		})
	}
}

func (s twinScene) wantOutput(code int, text, xids string, flags ...string) {
	s.Helper()
	r := s.node.Run(s.Context(), s.args(xids, s.into(flags...)...)...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, text) {
		s.Fatalf("exit code %d, want %d and %q:\n%s%s", r.Code, code, text, r.Stdout, r.Stderr)
	}
}

func (s twinScene) testPlainDump() {
	dump := s.oldDump("--clean")
	xids := s.during(func() { s.client("psql", "-Xq", "-v", "ON_ERROR_STOP=0", "-f", dump, s.database) })
	s.wantOutput(7, " --empty-new-tables", xids)
	s.repairLoad(xids)
}

func (s twinScene) testLoadUndoneInSteps() {
	xids := s.restoreOver("-1")
	s.wantOutput(0, " --empty-new-tables", xids, "--skip-conflicts")
	s.repair(xids, "--empty-new-tables", "--revert-definitions")
}

// Key 1 is another user in the load, and gets an order. Key 2 passes to another user afterwards. User 3 may be an older
// version, but an equal address does not prove that.
func (s twinScene) testLoadedStrangers() {
	xid := s.commit("drop schema public cascade; create schema public;" + twinSchema +
		"insert into users values (1, 'stranger', 0), (2, 'u2', 0), (3, 'u3', -5), (4, 'u4', 0)")
	s.commit("insert into orders values (100, 1); delete from users where id = 2; update users set logins = logins + 1 where id = 3")
	s.commit("insert into users values (2, 'newcomer')")
	s.wantOutput(7, " --trust-keys", xid, "--empty-new-tables")
	s.undo(0, xid, s.into("--empty-new-tables", "--skip-conflicts", "--add-back", "users.logins")...)
	s.wantRows("users", "(1,stranger,0) (2,newcomer,0) (3,u3,-4) (4,u4,0) (5,u5,0) (6,u6,0)")
	s.wantRows("orders", "(100,1,open) (4,4,open)")
}

func (s twinScene) leftovers() string {
	return s.primary.MustSQL(s, "postgres", "select concat(string_agg(datname, ' ')) from pg_database where datname ~ '^everpage_undo'")[0][0]
}

func (s twinScene) testKilledRebuild() {
	s.both(`create function gate() returns int language sql as $$ select 1 from pg_roles, pg_sleep(length(rolname) * 999) where rolname = 'gate' $$;
		create materialized view gated as select gate()`)
	xid := s.onServer("drop database {db} (force)")
	if v := s.undo(0, xid); len(v.Tables) != 5 || v.UndoXID != "" || s.leftovers() != "" {
		s.Errorf("the rehearsal reports %+v", v)
	}
	s.onServer("create role gate")
	ctx, kill := context.WithCancel(s.Context())
	defer kill()
	args := s.args(xid, s.into()...)
	done := make(chan struct{})
	go func() {
		s.node.Run(ctx, args...)
		close(done)
	}()
	noError(s.T, s.primary.WaitTrue(ctx, "select exists (select from pg_stat_activity where wait_event = 'PgSleep')"))
	kill()
	<-done
	s.onServer("drop role gate", "alter database "+s.leftovers()+" connection limit 1")
	s.wantOutput(1, "already exists", xid) // somebody has adopted it
	s.onServer("alter database " + s.leftovers() + " connection limit 0")
	s.repair(xid)
	if names := s.leftovers(); names != "" {
		s.Errorf("%s remains", names)
	}
}

func (s twinScene) testRefusedRebuild() {
	s.both("create unlogged table cache (n int)")
	s.commit("create role gone; grant select on log to gone")
	s.onServer("create database copy template {db}")
	xid := s.onServer("drop database {db} (force)")
	s.onServer("alter database copy rename to {db}")
	s.wantOutput(1, "copied from a template", xid)
	s.onServer("drop database {db} (force)", "drop role gone")
	s.wantOutput(1, "--skip-conflicts restores the rest", xid)
	s.wantOutput(1, `role "gone" does not exist`, xid, "--skip-conflicts")
	if names := s.leftovers(); names != "" {
		s.Errorf("%s remains", names)
	}
	s.onServer("create role gone")
	s.primary.MustSQL(s, s.databases()[1], "grant select on log to gone")
	s.repair(xid, "--skip-conflicts")
}

func (s twinScene) testEmptySuccessor() {
	s.both(twinProperties + "; revoke connect on database {db} from public")
	s.both("create materialized view days as select at::date from stamps")
	xids := s.onServer("drop database {db} (force)", "create database {db}")
	s.wantOutput(1, "REVOKE CONNECT", xids)
	s.onServer("revoke connect on database {db} from public")
	noError(s.T, s.psql(s.script(xids)))
	s.wantRows("days", "(2025-03-02)")
	s.repair(xids)
}

func (s twinScene) testMigratedSuccessor() {
	xids := s.onServer("drop database {db} (force)", "create database {db}") + "," + s.commit(twinSchema)
	s.both("insert into users values (100, 'new'); insert into orders values (100, 100); insert into log values ('z')")
	s.undo(0, xids, s.into("--table", "users", "--database", s.database)...)
	s.repair(xids)
}

func (s twinScene) testLoadedSuccessor() {
	dump := s.oldDump("-Fc")
	s.repairLoad(s.during(func() { s.client("pg_restore", "--clean", "--create", "-d", "postgres", dump) }))
}

// User 1 is a newcomer, and user 2 was seeded again.
func (s twinScene) testKeysOfSuccessor() {
	xid := s.onServer("drop database {db} (force)")
	s.onServer("create database {db}")
	s.commit(twinSchema)
	later := s.commit("insert into users (email) values ('newcomer'), ('u2')")
	s.wantConflicts(s.undo(7, xid, s.into()...).Conflicts, "users 1 "+later, "orders 1")
	s.undo(0, xid, s.into("--skip-conflicts")...)
	s.wantRows("orders", "(2,2,open) (3,3,open) (4,4,open)")
}

// The orders and items of the load equal the lost ones, but users 1 and 2 are others. Items 1 and 3 get remarks.
func (s twinScene) testEqualRowOfStranger() {
	const items = `; create table items (id int primary key, sale int references orders, part_of int references items);
		create table remarks (item int references items); insert into items values (1, null, 4), (2, 2, null), (3, 3, null), (4, 1, null)`
	s.commit("select" + items)
	rows := strings.Replace(twinRows, "'u' || n", "case when n <= 2 then 'x' else 'u' end || n", 1)
	xid := s.commit("drop schema public cascade; create schema public;" + twinSchema + rows + items)
	s.commit("insert into remarks values (1), (3)")
	s.wantOutput(7, " --trust-keys", xid, "--empty-new-tables")
	s.undo(0, xid, s.into("--empty-new-tables", "--skip-conflicts")...)
	s.wantRows("users", "(1,x1,0) (2,u2,0) (3,u3,0) (4,u4,0) (5,u5,0) (6,u6,0)")
	s.wantRows("orders", "(1,1,open) (2,2,open) (3,3,open) (4,4,open)")
	s.wantRows("items", "(1,,4) (2,2,) (3,3,) (4,1,)")
}

func (s twinScene) testOlderExtension() {
	const note = "the version of extension citext is not restored: it was 1.4, and is 1."
	s.commit("create extension citext version '1.4'")
	s.wantOutput(0, note, s.commit("drop extension citext"))
	s.commit("drop extension citext; create extension citext version '1.4'")
	s.wantOutput(0, note, s.onServer("drop database {db} (force)"))
}

func (s twinScene) testViewOfReloadedView() {
	s.commit("create view plain as table tally; create materialized view doubled as select count * 2 from plain")
	xid := s.commit("drop schema public cascade; create schema public;" + twinSchema)
	s.undo(0, xid, s.into("--empty-new-tables")...)
	s.wantRows("doubled", "(4)")
}

// The older view reads the newer one inside a function, which the catalogs do not record.
func (s twinScene) testViewBehindFunction() {
	const schema = `create table base (id int primary key);
		create function counted() returns bigint language plpgsql as 'begin return (table public.newer); end';
		create materialized view older as select counted() with no data; create materialized view newer as select count(*) from base;
		insert into base select generate_series(1, %d); refresh materialized view newer; refresh materialized view older`
	s.commit(fmt.Sprintf(schema, 3))
	xid := s.commit("drop function counted cascade; drop table base cascade;" + fmt.Sprintf(schema, 1))
	s.undo(0, xid, s.into("--empty-new-tables")...)
	s.wantRows("older", "(3)")
}

func (s twinScene) testLoadedDefinitions() {
	s.commit(`create table prices (id int primary key, n bigint not null constraint low check (n < 9)); create index by_n on prices (n desc);
		insert into prices values (1, 1), (2, 2)`)
	xid := s.commit(`drop table prices; create table prices (id int primary key, n int constraint low check (n < 5)); create index by_n on prices (n);
		insert into prices values (1, 1)`)
	r := s.node.Run(s.Context(), s.args(xid, s.into("--empty-new-tables")...)...)
	out := r.Stdout + r.Stderr
	for _, object := range []string{"type of column n", "nullability of column n", "constraint low", "index by_n"} {
		if !strings.Contains(out, object+" of table public.prices is not restored") {
			s.Errorf("no note names the %s", object)
		}
	}
	if r.Code != 0 || strings.Count(out, "is not restored") != 4 {
		s.Errorf("exit code %d:\n%s", r.Code, out)
	}
}
