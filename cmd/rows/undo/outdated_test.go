package undo_test

import (
	"fmt"
	"regexp"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/recording"
)

// In these tests, the script for a newer accident is written, an older accident is undone, and then the script runs.

const (
	outdated    = "another undo has run in this database"
	originCount = "(select count(*) from pg_replication_origin) origins"
)

func TestOutdatedScripts_Slow(t *testing.T) {
	r := recording.New(t)
	for name, test := range map[string]func(stage){
		"returned": stage.testScriptForReturnedRows,
		"both":     stage.testScriptAfterUndoOfBoth,
		"stale":    stage.testScriptAfterStaleUndo,
		"role":     stage.testRoleWithoutOrigins,
		"busy":     stage.testScriptsOnBusyTable,
		"origins":  stage.testOriginsAreBounded,
		"omitted":  stage.testScriptAfterUndoOfDroppedValues,
		"reload":   stage.testScriptAfterUndoOfReload,
		"reverse":  stage.testRelyingScriptAfterOrdinaryUndo,
		"column":   stage.testScriptForDroppedColumn,
		"unfilled": stage.testScriptForUnfilledRows,
		"gone":     stage.testScriptForGoneRows,
	} {
		t.Run(name, func(t *testing.T) {
			r.Primary.MustSQL(t, recording.Database, "select pg_replication_origin_drop(roname) from pg_replication_origin")
			r.Commit("drop schema public cascade; create schema public;" + tablesLikeT())
			test(stage{t, r})
		})
	}
}

func TestOriginsSurvivePromotion_Slow(t *testing.T) {
	for _, major := range []int{14, 19} {
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			s := stage{t, recording.NewOf(t, major, "", tablesLikeT())}
			older := s.Commit("insert into t values (4, 4)")
			script := s.scriptText(s.plan(undoOptions{}, s.Commit("delete from t where id = 4")))
			standby, err := s.Primary.Standby(t.Context(), "standby", pgtest.Config{})
			s.must(err)
			defer standby.Close()

			relying := s.script(s.plan(undoOptions{}, older))
			s.must(relying())
			s.must(relying()) // replaces the origin
			s.wantRows(originCount, "(1)")
			s.must(standby.WaitTrue(t.Context(), "select exists (select from pg_replication_origin where split_part(roname, '_', 4) = '2')"))
			standby.MustSQL(t, recording.Database, "select pg_promote()")
			_, err = standby.Psql(t.Context(), recording.Database, script, nil)
			s.wantError(err, outdated)
		})
	}
}

// withDump returns the options for an undo that restores objects.
func (s stage) withDump() undoOptions {
	return undoOptions{Bin: s.Primary.MustSQL(s, recording.Database, "select setting from pg_config where name = 'BINDIR'")[0][0]}
}

func (s stage) testScriptForReturnedRows() {
	const fill = "insert into g (id) overriding system value values (1); insert into p values (1); insert into k values (1), (1);"
	s.Commit(`create table g (id int generated always as identity primary key, twice int generated always as (2 * id) stored);
		create table p (id int primary key) partition by list (id); create table p1 partition of p default;
		create table k (id int);` + fill)
	older := s.Commit("delete from t where id = 1; delete from g; delete from p; drop table k")
	s.Commit("create table k (id int)")
	newer := s.Commit(fill + "insert into t values (1, 10), (4, 4)")
	script := s.script(s.plan(undoOptions{Merge: true, TrustKeys: true}, newer))
	first, _ := applyUndo(s.T, s.Recording, s.withDump(), older.XID)
	s.wantError(script(), outdated)

	if again, text := applyUndo(s.T, s.Recording, s.withDump(), older.XID); first.Writes() || again.UndoXID != 0 || again.AlreadyUndone != 5 {
		s.Errorf("an undo has written or missed rows:\n%s", text)
	}
	if both, text := applyUndo(s.T, s.Recording, s.withDump(), older.XID, first.UndoXID); both.Blocked() || both.Writes() {
		s.Errorf("the origin of a selected undo counts as a change:\n%s", text)
	}
	s.must(s.script(s.plan(undoOptions{}, newer))())
	s.wantRows("t", "(1,10) (2,20) (3,)")
	s.wantRows("(select * from g, p, k) joined", "(1,2,1,1) (1,2,1,1)")
}

// The undo of both accidents does not write the rows of t in which they cancel each other.
func (s stage) testScriptAfterUndoOfBoth() {
	s.Commit("create table other (id int primary key)")
	for _, c := range []struct{ older, newer string }{
		{"truncate t", "insert into t values (1, 10)"},
		{"delete from t where id = 1", "insert into t values (1, 10), (4, 4)"},
		{"delete from t where id = 1", "insert into t values (1, 10)"},
		{"insert into t values (5, 5)", "delete from t where id = 5"},
		{"update t set v = v + 1", "update t set v = v - 1"},
		{"update t set id = 6 where id = 1", "delete from t where id = 6"},
	} {
		older := s.Commit(c.older + "; insert into other values (1)")
		newer := s.Commit(c.newer)
		script := s.script(s.plan(undoOptions{SkipConflicts: true}, newer))
		applyUndo(s.T, s.Recording, undoOptions{}, older.XID, newer.XID)
		s.wantError(script(), outdated)
		s.wantRows("t", "(1,10) (2,20) (3,)")
	}
}

func (s stage) testScriptAfterUndoOfReload() {
	drop := s.Commit("drop table t; create table t (id int primary key, v int)")
	load := s.Commit("insert into t values (1, 10)")
	script := s.script(s.plan(undoOptions{}, load))
	options := s.withDump()
	options.EmptyNewTables = true
	applyUndo(s.T, s.Recording, options, drop.XID, load.XID)
	s.wantError(script(), outdated)
}

// Neither the application's work nor an ordinary undo stops a script.
func (s stage) testScriptsOnBusyTable() {
	s.Commit("delete from t where id = 3")
	script := s.script(s.plan(undoOptions{}, s.Commit("insert into t values (5, 5)")))
	s.Commit("insert into t values (6, 6)")
	const raise = "update t set v = v + 1 where id = 1"
	applyUndo(s.T, s.Recording, undoOptions{}, s.Commit(raise).XID, s.Commit(raise).XID)
	s.must(script())

	script = s.script(s.plan(s.withDump(), s.Commit("alter table t drop v")))
	s.Commit("insert into t values (7)")
	s.must(script())
	s.wantRows("t", "(1,10) (2,20) (6,6) (7,)")
	s.wantRows(originCount, "(0)")
}

// followHint runs the statement that an error suggests, given its first word.
func (s stage) followHint(err error, verb string) {
	s.Helper()
	statement := regexp.MustCompile(verb + " .*;").FindString(fmt.Sprint(err))
	if statement == "" {
		s.Fatalf("got %v, want a hint with %s", err, verb)
	}
	s.Commit(statement)
}

func (s stage) testScriptAfterStaleUndo() {
	options := undoOptions{Stale: "the history ends"}
	unrelated := s.plan(options, s.Commit("update t set v = 0 where id = 2"))
	older := s.Commit("delete from t where id = 1")
	script := s.script(s.plan(undoOptions{}, s.Commit("insert into t values (1, 10)")))
	stale := s.plan(options, older)
	s.must(s.apply(stale, s.connect("")))
	s.wantError(script(), outdated)

	first := s.Primary.MustSQL(s, recording.Database, sortedRows("pg_replication_origin"))[0][0]
	s.must(s.apply(stale, s.connect("")))
	s.wantRows("pg_replication_origin", first)

	s.followHint(s.apply(unrelated, s.connect("")), "SELECT")
	s.must(s.apply(unrelated, s.connect("")))
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func (s stage) testRoleWithoutOrigins() {
	const asClerk = `set session authorization "a clerk";`
	s.Commit(`create role "a clerk"; grant usage on schema public to "a clerk"; grant all on t to "a clerk"`)

	// From its second run on, an ordinary script finds its rows back.
	script := s.scriptText(s.plan(undoOptions{}, s.Commit("delete from t")))
	for range 3 {
		_, err := s.Primary.Psql(s.Context(), recording.Database, asClerk+"\n"+script, nil)
		s.must(err)
	}

	older := s.Commit("delete from t")
	s.Commit("insert into t values (1, 10)")
	s.must(s.apply(s.plan(undoOptions{TrustKeys: true}, older), s.connect(asClerk)))
	s.wantRows(originCount, "(0)")

	older = s.Commit("delete from t")
	s.Commit("insert into t values (1, 10)")
	relying := s.plan(undoOptions{}, older)
	s.followHint(s.apply(relying, s.connect(asClerk)), "GRANT")
	s.must(s.apply(relying, s.connect(asClerk)))
	s.wantRows(originCount, "(1)")
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

// goneAlready commits an accident whose undo relies on a later deletion.
func (s stage) goneAlready(id int) recording.Commit {
	accident := s.Commit(fmt.Sprintf("insert into t values (%d)", id))
	s.Commit(fmt.Sprint("delete from t where id = ", id))
	return accident
}

func (s stage) testOriginsAreBounded() {
	s.Commit("select pg_replication_origin_create(concat('everpage_undo_', oid, '_1_foreign')) from pg_database where datname = current_database()")
	accident := s.goneAlready(4)
	early := s.script(s.plan(undoOptions{}, accident))
	applyUndo(s.T, s.Recording, undoOptions{}, s.goneAlready(5).XID)
	second, _ := applyUndo(s.T, s.Recording, undoOptions{}, s.goneAlready(6).XID)
	if s.plan(undoOptions{}, recording.Commit{XID: second.UndoXID}).RanDDL {
		s.Error("an origin counts as DDL")
	}
	late := s.script(s.plan(undoOptions{}, accident))
	for range 3 {
		s.must(late())
	}
	s.wantError(early(), outdated)
	s.wantRows("(select split_part(roname, '_', 4) from pg_replication_origin) serials", "(1) (2) (5)")
}

func (s stage) testScriptForDroppedColumn() {
	older := s.Commit("delete from t")
	script := s.script(s.plan(s.withDump(), s.Commit("alter table t drop v")))
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantError(script(), outdated)
}

// The older undo writes no row.
func (s stage) testScriptAfterUndoOfDroppedValues() {
	older := s.Commit("update t set v = 0 where id = 1")
	newer := s.Commit("alter table t drop v")
	script := s.script(s.plan(s.withDump(), newer))
	first, _ := applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantError(script(), outdated)

	_, text := tryUndo(s.T, s.Recording, s.withDump(), newer.XID)
	s.wantText(text, fmt.Sprintf("--xid %d,%d,%d", older.XID, newer.XID, first.UndoXID))
	applyUndo(s.T, s.Recording, s.withDump(), older.XID, newer.XID, first.UndoXID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func (s stage) testScriptForUnfilledRows() {
	older := s.Commit("alter table t drop v")
	script := s.script(s.plan(undoOptions{}, s.Commit("delete from t where id = 1")))
	applyUndo(s.T, s.Recording, s.withDump(), older.XID)
	s.wantError(script(), outdated)
	s.wantRows("t", "(2,20) (3,)")
}

func (s stage) testScriptForGoneRows() {
	older := s.Commit("insert into t values (4, 4)")
	newer := s.Commit("delete from t where id > 2")
	script := s.script(s.plan(undoOptions{}, newer))
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantError(script(), outdated)
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID, newer.XID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

// Here it is the script that relies on a deletion. The undo of that leaves no origin, so the row remains for a new plan.
func (s stage) testRelyingScriptAfterOrdinaryUndo() {
	older := s.Commit("insert into t values (4, 4)")
	newer := s.Commit("delete from t where id = 4")
	script := s.script(s.plan(undoOptions{}, older))
	applyUndo(s.T, s.Recording, undoOptions{}, newer.XID)
	s.must(script())
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}
