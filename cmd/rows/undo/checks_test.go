package undo_test

import (
	"testing"

	"everpage/deploy/test/recording"
)

// TestChecksThatProtectData trips each check once. The slow tests have their variants, and TestConflictCodes has the
// ordinary conflicts. Plans take most of the time, so related checks share one.
func TestChecksThatProtectData(t *testing.T) {
	r := recording.New(t)
	for _, c := range []struct {
		name string
		test func(stage)
	}{
		{"older undos", stage.testOlderUndoIsRespected},
		{"conversions", stage.testConvertedValuesAreRefused},
		{"written values", stage.testWritesAreVerified},
		{"constraints", stage.testConstraintsAreVerified},
		{"origins", stage.testOriginStopsSecondRun},
		{"inventory", stage.testRestoredObjectsAreVerified},
		{"later writes", stage.testScriptDoubtsLaterWrites},
		{"definitions", stage.testChangedDefinitionsAreRefused},
		{"destination", stage.testUnfitDestinationIsRefused},
		{"settings", stage.testDoubtfulSettingsAreRefused},
	} {
		t.Run(c.name, func(t *testing.T) {
			r.Primary.MustSQL(t, recording.Database, "select pg_replication_origin_drop(roname) from pg_replication_origin")
			r.Commit("drop schema public cascade; create schema public;" + threeRows)
			c.test(stage{t, r})
		})
	}
}

// The undo of an insertion finds its row deleted. No undo of that deletion may bring it back, whenever it was planned.
func (s stage) testOlderUndoIsRespected() {
	insertion := s.Commit("insert into t values (4, 40)")
	deletion := s.Commit("delete from t where id = 4")
	early := s.plan(undoOptions{}, deletion)
	script := s.script(early)
	applyUndo(s.T, s.Recording, undoOptions{}, insertion.XID)

	s.wantError(script(), outdated)
	s.wantError(s.apply(early, s.connect("")), "in the meantime")
	late := s.plan(undoOptions{}, deletion)
	s.wantError(s.apply(late, s.connect("")), "select --xid")
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

// A row in dollars must not return to a table in cents, whether the migration precedes the plan or follows it.
func (s stage) testConvertedValuesAreRefused() {
	accident := s.Commit(deleteFirst)
	early := s.plan(undoOptions{}, accident)
	s.Commit("alter table t alter v type int using v * 100")

	s.wantError(s.apply(early, s.connect("")), "has been altered and rewritten")
	late := s.plan(undoOptions{}, accident)
	s.wantError(s.apply(late, s.connect("")), doubted)
	s.wantRows("t", "(2,2000) (3,)")
}

// One trigger changes the row that returns, and another keeps the row that is to be deleted.
func (s stage) testWritesAreVerified() {
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst+"insert into t values (4, 40)"))
	for event, body := range map[string]string{"insert": "new.v := 0; return new", "delete": "return null"} {
		s.Commit(`create or replace function meddle() returns trigger language plpgsql as 'begin ` + body + `; end';
			create or replace trigger meddle before ` + event + ` on t for each row execute function meddle();
			alter table t enable always trigger meddle`)
		s.wantError(s.apply(plan, s.connect("")), "did not store the rows exactly")
	}
	s.wantRows("t", "(2,20) (3,) (4,40)")
}

// A trigger violates each kind of constraint after the search for conflicts, while PostgreSQL's own checks are off.
func (s stage) testConstraintsAreVerified() {
	s.Commit(children + "; alter table c add unique (up) deferrable; create table other (up int references t)")
	plan := s.plan(undoOptions{}, s.Commit("delete from c where id = 1; insert into t values (4, 40)"))
	for constraint, violation := range map[string]string{
		"c_up_fkey":     "delete from t where id = 1",
		"c_up_key":      "update c set up = 1 where id = 2",
		"other_up_fkey": "insert into other values (4)",
	} {
		s.Commit(`create or replace function meddle() returns trigger language plpgsql as 'begin ` + violation + `; return null; end';
			create or replace trigger meddle after insert on c execute function meddle();
			alter table c enable always trigger meddle`)
		s.wantError(s.apply(plan, s.connect("")), "would violate constraint "+constraint)
	}
	s.wantRows("c", "(2,2) (3,3)")
}

// Only the origin of its first run tells a script that the row has been deleted again.
func (s stage) testOriginStopsSecondRun() {
	script := s.script(s.plan(undoOptions{}, s.Commit(deleteFirst)))
	s.must(script())
	s.Commit(deleteFirst)
	s.wantError(script(), repeated)
	s.wantRows("t", "(2,20) (3,)")
}

func (s stage) testRestoredObjectsAreVerified() {
	options := undoOptions{Bin: forgetfulPrograms(s.T, s.withDump().Bin)}
	plan := s.plan(options, s.Commit("drop table t"))
	wantLack(s.T, s.apply(plan, s.connect("")), "constraint t_pkey of table public.t")
	s.wantRows("pg_tables where tablename = 't'", "")
}

// A script cannot ask the history what has become of a row since its plan.
func (s stage) testScriptDoubtsLaterWrites() {
	s.Commit(children + "; create table keyless as select 1 n")
	script := s.script(s.plan(undoOptions{}, s.Commit("delete from c; delete from keyless")))

	s.Commit("insert into keyless values (2)")
	s.wantError(script(), "has no key and was written")
	s.Commit("delete from keyless; insert into c values (1, 1)")
	s.wantError(script(), "deleted rows have returned")
	s.Commit("delete from c; delete from t where id = 1; insert into t values (1, 99)")
	s.wantError(script(), "a referenced row has been written")
	s.wantRows("c", "")
}

// The texts of the deleted row would mean other values.
func (s stage) testChangedDefinitionsAreRefused() {
	s.Commit(`create type mood as enum ('sad'); create type pair as (a int, b int);
		alter table t add moods mood[] default '{sad}', add p pair default '(1,2)', add w int`)
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst))
	script := s.script(plan)

	const exchange = "alter table t rename v to x; alter table t rename w to v; alter table t rename x to w"
	s.Commit(exchange)
	s.wantError(script(), "the definition of a table has changed")
	s.Commit(exchange + "; alter type mood rename value 'sad' to 'blue'; alter type mood add value 'sad'")
	s.wantError(s.apply(plan, s.connect("")), "has been renamed or dropped since")
	s.Commit("alter type pair drop attribute a, add attribute c int")
	s.wantError(s.apply(plan, s.connect("")), "whose attributes have changed since")
	s.wantRows("t where id = 1", "")
}

// The undo runs in another database, and as a role that cannot turn triggers off.
func (s stage) testUnfitDestinationIsRefused() {
	s.Commit(`create role clerk; grant usage on schema public to clerk; grant all on t to clerk;
		create function pass() returns trigger language plpgsql as 'begin return null; end';
		create trigger pass after insert on t execute function pass()`)
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst))

	_, err := s.Primary.Psql(s.Context(), "template1", s.scriptText(plan), nil)
	s.wantError(err, "did not run in this database")
	s.wantError(s.apply(plan, s.connect("set role clerk")), "would fire trigger pass")
	s.wantRows("t", "(2,20) (3,)")
}

// A generated value depends on the time zone, and the application has its own.
func (s stage) testDoubtfulSettingsAreRefused() {
	s.Commit(`create role application login; alter role application set timezone = 'Asia/Tokyo';
		create function day(timestamptz) returns date immutable language sql as 'select $1::date';
		alter table t add at timestamptz default '2025-03-01 22:00+00', add d date generated always as (day(at)) stored`)
	plan := s.plan(undoOptions{}, s.Commit(deleteFirst))
	s.wantError(s.apply(plan, s.connect("")), "--settings-of")
	s.wantRows("t where id = 1", "")
}
