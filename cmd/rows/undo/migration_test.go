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

	const mismatch = "do not match the schema"
	report, text := applyUndo(t, s.Recording, undoOptions{Bin: s.bin}, xids...)
	wantRecords("{1,2,5,8}", text)
	if len(report.Redefined) != 14 || !strings.Contains(text, mismatch) || !strings.Contains(text, "stay deleted") {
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
