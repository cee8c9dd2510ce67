package undo_test

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

func (s *objectScene) definitions(t *testing.T) string {
	t.Helper()
	dump, err := exec.CommandContext(t.Context(), filepath.Join(s.bin, "pg_dump"), "--schema-only", s.Primary.URI(recording.Database)).Output()
	succeed(t, err)
	return regexp.MustCompile(`(?m)^\\.*`).ReplaceAllString(string(dump), "")
}

func TestRevertedDefinitions_Slow(t *testing.T) {
	s := newObjectScene(t, objectDatabase, secrets+`comment on policy narrow on t is 'it''s narrow';
		alter table t add at timestamptz default '2025-03-01 22:00';
		create function f(n int = 1) returns int language sql as 'select count(*) + n from t';
		create function f(text) returns int return 2;
		create procedure p() language plpgsql as 'begin null; end';
		create function skip() returns trigger language plpgsql as 'begin return null; end';
		create view replaced with (security_barrier) as select id from t where not secret with check option;
		create view "Created again" as select 1 as n;
		create table tree (n int) partition by list (n); create table leaf partition of tree default;
		create trigger g after insert on tree for each row when (new.n > 0) execute function skip(); alter table leaf disable trigger g;
		create trigger off after delete on t for each row execute function skip()`)
	want := s.definitions(t)
	first := s.Commit(`create or replace function f(n int = 5) returns int language sql as 'select count(*) + n from t';
		drop function f(text); create function f(text) returns int return 3;
		create or replace view replaced as select id from t; drop view "Created again";
		alter table t disable row level security, alter at set default now(), disable trigger off;
		alter policy narrow on t using (true); insert into t values (3)`)
	second := s.Commit(`create view "Created again" as select 2 as n; alter procedure p security definer; alter table t alter at set default 'epoch';
		drop policy wide on t; create policy wide on t for select to guest using (true);
		create or replace trigger g after insert on tree for each row when (new.n > 9) execute function skip()`)

	report, text := applyUndo(t, s.Recording, undoOptions{Bin: s.bin}, first.XID, second.XID)
	if len(report.Redefined) != 11 || report.Rows() != 1 || s.definitions(t) == want {
		t.Fatalf("without the option, %q are offered:\n%s", report.Redefined, text)
	}
	for _, restored := range []int{11, 0} {
		report, text = applyUndo(t, s.Recording, undoOptions{Bin: s.bin, RevertDefinitions: true}, first.XID, second.XID)
		if got := s.definitions(t); got != want || len(report.Restored) != restored {
			t.Fatalf("%s\nthe definitions are:\n%s\nwant:\n%s", text, got, want)
		}
	}
}

func TestDefinitionsThatStay_Slow(t *testing.T) {
	s := newObjectScene(t, objectDatabase)
	s.options.RevertDefinitions = true
	define := func(n int) string {
		return fmt.Sprintf("create or replace function f(int) returns int immutable return $1 + %d;", n)
	}
	for _, c := range []objectCase{
		{name: "changed", setup: define(1), accident: define(2), later: define(3), refusal: "changed or dropped since", from: "(select f(0)) f", want: "(3)"},
		{name: "renamed", setup: define(1), accident: define(2), later: "alter function f rename to g", from: "(select g(0)) g", want: "(1)"},
		{name: "indexed", setup: define(1) + `create function g(int) returns int immutable language sql as 'select indexed.f($1)';
			create table t (n int); create index on t (g(n))`, accident: define(2),
			refusal: "stores its results", from: "(select f(0)) f", want: "(2)"},
		{name: "granted", setup: secrets + "create view v as table t", accident: "create or replace view v as select * from t where not secret",
			later: "grant select on v to guest", refusal: "could not read before", remedy: "revoke select on v from guest", from: "v", want: "(1,f) (2,t)"},
	} {
		s.run(t, c)
	}

	s.Commit("set search_path = public;" + define(1))
	first := s.Commit(define(2))
	stale := s.plan(t, first)
	wantOutline(t, s.Recording, first, "[--revert-definitions] <nil>", first.XID)
	wantOutline(t, s.Recording, s.Commit(define(3)), "changed or dropped since true", first.XID)
	for refusal, plan := range map[string]*planned{"changed or dropped since": stale, "in between": s.plan(t, first, s.Commit(define(4)))} {
		if _, err := s.apply(t, plan); !strings.Contains(fmt.Sprint(err), refusal) {
			t.Errorf("the error is %v, want %q", err, refusal)
		}
	}
}

func TestEmptiedNewTables_Slow(t *testing.T) {
	r := recording.New(t)
	load := []pg.TransactionID{
		r.Commit("create table t (id int); create table c (up int)").XID,
		r.Commit("insert into c values (1), (2)").XID,
		r.Commit("insert into t values (1), (2)").XID,
		r.Commit("alter table t add primary key (id); alter table c add foreign key (up) references t").XID,
	}
	now := r.Commit("insert into t values (3)")
	wantOutline(t, r, now, "[] <nil>", load[0], load[3])
	wantOutline(t, r, now, "[4 loaded] <nil>", load...)
	if report, text := applyUndo(t, r, undoOptions{}, load...); report.Writes() || report.InNewTables != 4 {
		t.Fatal(text)
	}
	_, text := applyUndo(t, r, undoOptions{EmptyNewTables: true}, load...)
	if rows := r.Primary.MustSQL(t, recording.Database, "table t union all table c"); !slices.Equal(slices.Concat(rows...), []string{"3"}) {
		t.Errorf("the rows are %v:\n%s", rows, text)
	}
}
