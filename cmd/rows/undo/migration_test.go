package undo_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

func TestRolledBackMigrations_Slow(t *testing.T) {
	s := newObjectScene(t, `create table schema_migrations (version int primary key); insert into schema_migrations select generate_series(1, 7);
		create table notes (id serial primary key, "it's" text, a int, b int, c int); insert into notes default values; create index lost on notes (a);
		create table tree (n int constraint small check (n < 9)) partition by list (n); create table leaf partition of tree default;
		create type mood as enum ('ok'); create schema old; create function old.f(mood) returns int return 1;
		create domain d as int constraint above check (value > 0); create policy p on notes using (true);
		create table other (taken int, kept int)`)
	want := s.definitions(t)
	down := func(version int, ddl string) pg.TransactionID {
		return s.Commit(fmt.Sprintf("%s; delete from schema_migrations where version = %d", ddl, version)).XID
	}
	xids := []pg.TransactionID{
		s.Commit("alter table other rename kept to newer; insert into schema_migrations values (8)").XID,
		down(7, `alter table notes rename "it's" to remark; alter table notes rename to memos; alter index notes_pkey rename to memos_pkey;
			alter sequence notes_id_seq rename to memos_id_seq; alter policy p on memos rename to q`),
		down(6, "alter table memos rename a to x; alter table memos rename b to a; alter table memos rename x to b; alter table memos rename remark to text"),
		down(5, "drop index lost; update memos set c = 1; alter table tree rename n to m; alter table tree rename constraint small to tiny"),
		down(4, "create table extra ()"),
		down(3, "alter table other rename taken to moved"),
		s.Commit(`alter type mood rename value 'ok' to 'fine'; alter type mood rename to humor; alter function old.f rename to g;
			alter schema old rename to older; alter domain d rename constraint above to over`).XID,
		down(2, "select"),
	}
	s.Commit("alter table other add taken int")
	wantRecords := func(want, text string) {
		t.Helper()
		if got := s.value(t, "select array(table schema_migrations order by 1)"); got != want {
			t.Fatalf("the records are %s, want %s:\n%s", got, want, text)
		}
	}

	const mismatch = "not match the schema"
	report, text := applyUndo(t, s.Recording, undoOptions{Bin: s.bin, SkipConflicts: true}, xids...)
	wantRecords("{1,8}", text)
	if len(report.Redefined) != 14 || report.ConflictCount != 2 || !strings.Contains(text, mismatch) || !strings.Contains(text, "stay deleted") {
		t.Errorf("%q are offered:\n%s", report.Redefined, text)
	}
	for _, restored := range []int{14, 0} {
		report, text = applyUndo(t, s.Recording, undoOptions{Bin: s.bin, RevertDefinitions: true}, xids...)
		wantRecords("{1,2,5,6,7,8}", text)
		if len(report.Restored) != restored || strings.Contains(text, mismatch) {
			t.Errorf("want %d restored names:\n%s", restored, text)
		}
	}
	s.Commit("drop table extra; alter table other drop taken; alter table other rename moved to taken; alter table other rename newer to kept")
	if got := s.definitions(t); got != want {
		t.Errorf("the definitions are:\n%s\nwant:\n%s", got, want)
	}
}

func TestRecordsNeedTheirDDL_Slow(t *testing.T) {
	scene := newObjectScene(t, "select")
	const history = "create table schema_migrations (version int primary key); insert into schema_migrations values (1), (2)"
	const unrecord = "delete from schema_migrations where version = 2"
	run := func(name, setup, want string, test func(s stage)) {
		t.Run(name, func(t *testing.T) {
			scene.Commit(`drop schema public cascade; create schema public; create table t (id int primary key, n int);
				insert into t values (1, 1), (2, 2); create unique index u on t (n);` + setup)
			test(stage{t, scene.Recording})
			if got := scene.value(t, "select array(select version from schema_migrations order by 1)"); got != want {
				t.Errorf("the records are %s, want %s", got, want)
			}
		})
	}
	undo := func(s stage, xids []pg.TransactionID) *skipping {
		u := s.skipping(xids)
		u.Planning.Bin = scene.bin
		u.SkipTransactions = false
		return u
	}

	run("failed statement", history, "{1}", func(s stage) {
		u := undo(s, s.commitEach("drop index u;"+unrecord, "update t set n = 1")[:1])
		u.Running.SkipConflicts = true
		if _, err := u.runner.Run(s.Context(), u.Request); !strings.Contains(fmt.Sprint(err), "would return without index public.u") {
			s.Errorf("the error is %v", err)
		}
	})
	const child = "; create table c (id int constraint f references t); insert into c values (1)"
	run("foreign key to a reused key", history+child, "{1}", func(s stage) {
		xids := s.commitEach("alter table c drop constraint f; delete from t where id = 1;"+unrecord, "insert into t values (1, 9)")
		u := undo(s, xids[:1])
		u.Running.SkipConflicts = true
		if _, err := u.runner.Run(s.Context(), u.Request); !strings.Contains(fmt.Sprint(err), "would return without") {
			s.Errorf("the error is %v", err)
		}
	})
	run("skipped DDL", history, "{1}", func(s stage) {
		xids := s.commitEach("drop index u; update t set n = 5 where id = 1", unrecord, "delete from t where id = 2", "update t set n = 6")
		u := undo(s, xids[:3])
		u.SkipTransactions = true
		u.run(xids[:2]...)
	})
	const numbered = "create table schema_migrations (version bigint primary key, dirty bool); insert into schema_migrations values (10, false)"
	const set = "truncate schema_migrations; insert into schema_migrations values "
	run("lower version", numbered, "{10}", func(s stage) {
		u := undo(s, s.commitEach(set+"(9, true)", "alter table t rename n to m", set+"(9, false)"))
		refused := u.run()
		if !refused.Blocked() {
			s.Fatal("the version is no conflict")
		}
		advice, err := u.runner.ForConflicts(s.Context(), refused)
		s.must(err)
		s.wantOffers(advice, "--revert-definitions")
		u.Planning.RevertDefinitions = true
		u.run()
	})
	const alembic = "; create table alembic_version as select '2' version_num"
	run("higher or unordered version", numbered+alembic, "{11}", func(s stage) {
		o := undo(s, s.commitEach(set+"(11, false); drop index u; update alembic_version set version_num = '1'")).run()
		if !strings.Contains(fmt.Sprint(o.Notes), "version in public.alembic_version stays") {
			s.Errorf("the notes are %q", o.Notes)
		}
	})
}

func TestObjectsBesideAnUndoneTransaction_Slow(t *testing.T) {
	s := newObjectScene(t, "create table t (id int primary key); insert into t values (1); create view v as table t")
	want := s.definitions(t)
	deleted := s.Commit("delete from t").XID
	dropped := s.Commit("drop view v").XID
	applyUndo(t, s.Recording, undoOptions{Bin: s.bin}, deleted)
	_, text := applyUndo(t, s.Recording, undoOptions{Bin: s.bin}, deleted, dropped)
	if s.definitions(t) != want {
		t.Errorf("the view has not returned:\n%s", text)
	}
}

func TestViewsThatKeptTheDamage_Slow(t *testing.T) {
	r := recording.New(t, `create table t (id int primary key) partition by list (id); create table leaf partition of t default;
		insert into t values (1), (2); create view v as table leaf;
		create function total() returns bigint language sql as 'select count(*) from public.t';
		create materialized view direct as table t; create unique index on direct (id);
		create materialized view indirect as table v; create materialized view opaque as select total();
		create materialized view untouched as table t; create materialized view unrelated as select 1`)
	accident := r.Commit("delete from t where id = 1")
	r.Commit(`refresh materialized view concurrently direct; refresh materialized view indirect; refresh materialized view opaque;
		refresh materialized view unrelated; create materialized view newer as table direct`)
	_, text := applyUndo(t, r, undoOptions{}, accident.XID)
	var named []string
	for _, match := range regexp.MustCompile(`public\.(\w+) may have kept the damage`).FindAllStringSubmatch(text, -1) {
		named = append(named, match[1])
	}
	if !slices.Equal(named, []string{"direct", "indirect", "opaque", "newer"}) {
		t.Errorf("%q are named:\n%s", named, text)
	}
}
