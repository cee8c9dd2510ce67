package undo_test

import (
	"testing"

	"everpage/deploy/test/recording"
)

// In these tests, the script for a newer accident is written, an older accident is undone, and then the script runs.

func TestOutdatedScripts_Slow(t *testing.T) {
	r := recording.New(t)
	for name, test := range map[string]func(stage){
		"returned": stage.testScriptForReturnedRows,
		"both":     stage.testScriptAfterUndoOfBoth,
		"stale":    stage.testScriptAfterStaleUndo,
		"fixed":    stage.testRowsThatCannotBeRenewed,
		"column":   stage.testScriptForDroppedColumn,
		"unfilled": stage.testScriptForUnfilledRows,
		"gone":     stage.testScriptForGoneRows,
	} {
		t.Run(name, func(t *testing.T) {
			r.Commit("drop schema public cascade; create schema public;" + tablesLikeT())
			test(stage{t, r})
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
	s.wantError(script(), "rows in conflict with later changes: 5")

	if again, text := applyUndo(s.T, s.Recording, s.withDump(), older.XID); first.Writes() || again.UndoXID != 0 || again.AlreadyUndone != 5 {
		s.Errorf("an undo has written or missed rows:\n%s", text)
	}
	if both, text := applyUndo(s.T, s.Recording, s.withDump(), older.XID, first.UndoXID); both.Blocked() || both.Writes() {
		s.Errorf("the selected renewal counts as a change:\n%s", text)
	}
	s.must(s.script(s.plan(undoOptions{}, newer))())
	s.wantRows("t", "(1,10) (2,20) (3,)")
	s.wantRows("(select * from g, p, k) joined", "(1,2,1,1) (1,2,1,1)")
}

// The undo of both accidents does not write row 1, in which they cancel each other.
func (s stage) testScriptAfterUndoOfBoth() {
	for _, c := range []struct{ older, newer string }{
		{"truncate t", "insert into t values (1, 10)"},
		{"delete from t where id = 1", "insert into t values (1, 10), (4, 4)"},
	} {
		start := s.Commit("update t set v = v").LSN
		older := s.Commit(c.older)
		newer := s.Commit(c.newer)
		script := s.script(s.plan(undoOptions{HistoryStart: start, SkipConflicts: true}, newer))
		applyUndo(s.T, s.Recording, undoOptions{}, older.XID, newer.XID)
		s.wantError(script(), "may have counted the rows")
		s.wantRows("t", "(1,10) (2,20) (3,)")
	}

	// In a table that has lost no rows, later work stops no script.
	start := s.Commit("update t set v = v").LSN
	script := s.script(s.plan(undoOptions{HistoryStart: start}, s.Commit("insert into t values (5, 5)")))
	s.Commit("insert into t values (6, 6)")
	s.must(script())
	s.wantRows("t", "(1,10) (2,20) (3,) (6,6)")
}

func (s stage) testScriptAfterStaleUndo() {
	older := s.Commit("delete from t where id = 1")
	script := s.script(s.plan(undoOptions{}, s.Commit("insert into t values (1, 10)")))
	stale := s.plan(undoOptions{Stale: "the history ends"}, older)
	s.must(s.apply(stale, s.connect("")))
	s.wantError(script(), "rows in conflict")

	const version = "(select xmin::text from t where id = 1) version"
	renewed := s.Primary.MustSQL(s, recording.Database, sortedRows(version))[0][0]
	s.must(s.apply(stale, s.connect("")))
	s.wantRows(version, renewed)
}

func (s stage) testRowsThatCannotBeRenewed() {
	for _, obstacle := range []string{
		"alter table t replica identity nothing; create publication updates for table t with (publish = 'update')",
		"drop publication updates; alter table t add constraint large check (v > 10) not valid",
		`create function spoil() returns trigger language plpgsql as 'begin new.v = 99; return new; end';
		create trigger spoil before update on t for each row execute function spoil(); alter table t enable always trigger spoil`,
	} {
		s.Commit("alter table t drop constraint if exists large")
		older := s.Commit("delete from t where id < 3")
		s.Commit("insert into t values (1, 10);" + obstacle)
		_, text := applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
		s.wantText(text, "must be written after this undo has run")
		s.wantRows("t", "(1,10) (2,20) (3,)")
	}

	// This undo would leave no row that a script could notice.
	older := s.Commit("delete from t where id = 1")
	s.Commit("insert into t values (1, 10)")
	s.wantError(s.apply(s.plan(undoOptions{}, older), s.connect("")), "back already but cannot be updated")
	s.must(s.apply(s.plan(undoOptions{TrustKeys: true}, older), s.connect("")))
}

func (s stage) testScriptForDroppedColumn() {
	older := s.Commit("delete from t")
	newer := s.Commit("alter table t drop v")
	script := s.script(s.plan(s.withDump(), newer))
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantError(script(), "newer than this script")

	// This older undo writes no row, and has to be repeated.
	s.Commit("alter table t add w int; update t set w = id")
	older = s.Commit("update t set w = 0 where id = 1")
	script = s.script(s.plan(s.withDump(), s.Commit("alter table t drop w")))
	_, text := applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantText(text, "must be written after this undo has run")
	s.must(script())
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantRows("t", "(1,1) (2,2) (3,3)")
}

func (s stage) testScriptForUnfilledRows() {
	older := s.Commit("alter table t drop v")
	script := s.script(s.plan(undoOptions{}, s.Commit("delete from t where id = 1")))
	applyUndo(s.T, s.Recording, s.withDump(), older.XID)
	s.wantError(script(), "changed")
	s.wantRows("t", "(2,20) (3,)")
}

// No row shows the older undo. Its report says so, and to repeat it removes what the script has brought back.
func (s stage) testScriptForGoneRows() {
	older := s.Commit("insert into t values (4, 4)")
	script := s.script(s.plan(undoOptions{}, s.Commit("delete from t where id > 2")))
	_, text := applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantText(text, "must be written after this undo has run")
	s.must(script())
	applyUndo(s.T, s.Recording, undoOptions{}, older.XID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}
