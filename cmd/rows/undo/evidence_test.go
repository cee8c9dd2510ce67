package undo_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

// These tests cover situations in which the likely reading of the history is not the only one.

func tablesLikeT(names ...string) string {
	sql := threeRows
	for _, name := range names {
		sql += fmt.Sprintf("create table %s (like t including all); insert into %[1]s table t;", name)
	}
	return sql
}

func (s stage) wantText(text string, parts ...string) {
	s.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			s.Errorf("the report lacks %q:\n%s", part, text)
		}
	}
}

func TestUpdateWithoutChange_Slow(t *testing.T) {
	s := stage{t, recording.New(t, tablesLikeT("filled", "reloaded", "late", "narrowed"))}
	first := s.Commit("update t set v = 0; insert into t values (4, 4); update filled set v = 0; insert into reloaded values (4, 4)")
	s.Commit("update t set v = 0 where id = 1")
	second := s.Commit("update t set v = 5 where id = 1")
	s.Commit(`update t set v = v where id in (2, 4); alter table filled add w int; update filled set w = 1;
		delete from reloaded where id = 4; insert into reloaded values (4, 4)`)
	_, text := applyUndo(t, s.Recording, undoOptions{Merge: true, SkipConflicts: true}, first.XID, second.XID)
	s.wantRows("t", "(1,0) (2,0) (3,) (4,4)")
	s.wantRows("filled", "(1,10,1) (2,20,1) (3,,1)")
	s.wantText(text, "t id=2: a later transaction updated the row", "reloaded id=4: a later transaction wrote the row again")

	planned := s.plan(undoOptions{Merge: true, SkipConflicts: true}, s.Commit("update late set v = 0; insert into late values (4, 4)"))
	s.Commit("update late set v = v where id in (2, 4)")
	s.must(s.apply(planned, s.connect("")))
	s.wantRows("late", "(1,10) (2,0) (3,) (4,4)")

	// An update whose only change was lost with its column shows no more than one without a change.
	inserted := s.Commit("insert into narrowed values (4, 4), (5, 5), (6, 6), (7, 7)")
	s.Commit("update narrowed set v = 0 where id = 5")
	s.Commit("alter table narrowed add w int; update narrowed set w = 0 where id = 6")
	s.Commit("update narrowed set v = 0 where id = 4; alter table narrowed drop v, drop w")
	_, text = applyUndo(t, s.Recording, undoOptions{Merge: true, SkipConflicts: true}, inserted.XID)
	s.wantRows("narrowed", "(1) (2) (3) (4) (5) (6)")
	s.wantText(text, "narrowed id=4: a later transaction updated the row")
}

func TestUpdateWithoutChangeInRebuild_Slow(t *testing.T) {
	play(t, map[string]string{
		"after the accident": `
			X update t set a = 0
			- update t set a = 0 where id = 1; alter table t add c int; cluster t using t_pkey
			- undo X merge skip => 1 (1,0,0,) (2,50,0,)`,
		"within the accident": `
			X update t set a = 0
			- cluster t using t_pkey; update t set a = 0 where id = 1
			Y update t set b = 1
			- undo XY merge => 0 (1,0,0) (2,50,0)`,
	})
}

// The parents are loaded into a new table, and one of them is in use again.
func TestEqualParentsOfSuccessor_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows+children)}
	drop := s.Commit("drop table t, c")
	s.Commit("create table t (id int primary key, v int);" + children)
	s.Commit("insert into t values (1, 10), (2, 20), (3, 99)")
	s.Commit("update t set v = 21 where id = 2")
	_, text := applyUndo(t, s.Recording, undoOptions{SkipConflicts: true}, drop.XID)
	s.wantRows("t left join c using (id)", "(1,10,1) (2,21,2) (3,99,)")
	s.wantText(text, "c id=3"+adopted)
}

func TestLoadOfAnotherDatabase_Slow(t *testing.T) {
	const schema = "create table t (id int primary key, number text unique, owner text, paid bool);"
	s := stage{t, recording.New(t, schema+"insert into t values (1, 'A', 'Ann'), (2, 'B', 'Cy')")}
	load := s.Commit("drop table t;" + schema + "insert into t values (1, 'A', 'Bob'), (2, 'B', 'Cy')")
	s.Commit("update t set paid = true")
	o := undoOptions{EmptyNewTables: true, Merge: true}
	if report, text := applyUndo(t, s.Recording, o, load.XID); report.ConflictCount != 2 {
		t.Error(text)
	}
	o.TrustKeys = true
	applyUndo(t, s.Recording, o, load.XID)
	s.wantRows("t", "(1,A,Ann,t) (2,B,Cy,t)")
}

func TestOlderAccidentUndoneFirst_Slow(t *testing.T) {
	play(t, map[string]string{
		"some rows are back": `
			X truncate t
			- alter table t rename id to key
			Y insert into t values (1, 50, 0), (3, 3, 3)
			- undo X => 0 (1,50,0) (2,50,0) (3,3,3)
			- undo Y => 0 (1,50,0) (2,50,0)`,
		"some rows are back, also without a key": `
			X truncate @
			Y insert into @ values (1, 50, 0), (3, 3, 3)
			- undo X => 1 (1,50,0) (3,3,3)
			- undo X skip => 1 (1,50,0) (2,50,0) (3,3,3)
			- undo Y skip => 1 (1,50,0) (2,50,0) / (2,50,0)
			- undo X => 0 (1,50,0) (2,50,0)`,
		"all rows are back": `
			X delete from t
			Y insert into t table k
			- undo X => 0 (1,50,0) (2,50,0)
			- undo Y => 0 (1,50,0) (2,50,0)`,
		"changes that cancel each other": `
			X insert into t values (3, 3, 3), (4, 4, 4); update t set id = 5 where id = 1
			Y delete from t where id = 3; update t set id = 1 where id = 5
			- undo XY => 0 (1,50,0) (2,50,0)
			- undo Y skip => 2 (1,50,0) (2,50,0)`,
		"in part": `
			X delete from t
			Y insert into t values (1, 50, 0), (2, 7, 7)
			- undo X skip => 1 (1,50,0) (2,7,7)
			- undo Y skip => 1 (1,50,0)`,
	})
}

func TestOlderUndoBetweenAccidents_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows)}
	older := s.Commit("delete from t where id = 1; insert into t values (4, 4)")
	load := s.Commit("insert into t values (1, 10); delete from t where id = 4")
	applyUndo(t, s.Recording, undoOptions{}, older.XID)
	deletion := s.Commit("delete from t where id = 1")
	_, text := tryUndo(t, s.Recording, undoOptions{}, load.XID, deletion.XID)
	s.wantText(text, "undo the transactions after it first")
	applyUndo(t, s.Recording, undoOptions{}, deletion.XID)
	_, text = applyUndo(t, s.Recording, undoOptions{SkipConflicts: true}, load.XID)
	s.wantText(text, "counted as restored", "t id=4: an undo of other transactions relies")
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func TestColumnMissedByOlderUndo_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows)}
	deletion, drop := s.Commit("delete from t where id = 1"), s.Commit("alter table t drop v")
	older, _ := applyUndo(t, s.Recording, undoOptions{}, deletion.XID)
	_, text := tryUndo(t, s.Recording, undoOptions{}, drop.XID)
	s.wantText(text, fmt.Sprintf("--xid %d,%d,%d", deletion.XID, drop.XID, older.UndoXID))
	_, text = tryUndo(t, s.Recording, undoOptions{}, deletion.XID, drop.XID)
	s.wantText(text, "restored rows while it was missing")
	applyUndo(t, s.Recording, undoOptions{}, deletion.XID, drop.XID, older.UndoXID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func TestRowMissedByOlderUndo_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows)}
	drop, deletion := s.Commit("alter table t drop v"), s.Commit("delete from t where id = 1")
	older, _ := applyUndo(t, s.Recording, undoOptions{}, drop.XID)
	_, text := tryUndo(t, s.Recording, undoOptions{}, deletion.XID)
	s.wantText(text, fmt.Sprintf("--xid %d,%d,%d", drop.XID, deletion.XID, older.UndoXID))
	applyUndo(t, s.Recording, undoOptions{}, drop.XID, deletion.XID, older.UndoXID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func TestOnlyCountersAreOffered_Slow(t *testing.T) {
	s := stage{t, recording.New(t, `create table t (id int primary key, status int, credit numeric, views bigint);
		insert into t values (1, 1, 0.0005, 7), (2, 2, 20000, 9)`)}
	s.Commit("select pg_logical_emit_message(true, 'test', repeat(' ', 100000))")
	s.Commit(strings.Repeat("update t set views = views + 1;", 2))
	accident := s.Commit("update t set status = 6, credit = credit - 10.5, views = 0")
	s.Commit("update t set status = 2, credit = credit + 3, views = views + 1 where id = 1")
	report, _ := applyUndo(t, s.Recording, undoOptions{Merge: true}, accident.XID)
	var offered []string
	for _, column := range report.Unreverted {
		offered = append(offered, column.AddBack)
	}
	if want := []string{"public.t.credit", "", "public.t.views"}; !slices.Equal(offered, want) {
		t.Errorf("got %q, want %q", offered, want)
	}
}
