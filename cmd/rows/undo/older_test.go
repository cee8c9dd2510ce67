package undo_test

import (
	"fmt"
	"testing"

	"everpage/deploy/test/recording"
)

// These tests cover what an undo leaves unwritten because later work has done it already.

func TestRowsThatOlderUndoReliesOn_Slow(t *testing.T) {
	play(t, map[string]string{
		"inserted, and deleted by the next accident": `
			X insert into @ values (3, 3, 3)
			- update @ set id = 4 where id = 3
			- cluster t using t_pkey
			Y delete from @ where id > 1
			U undo X => 0 (1,50,0)
			- undo Y skip => 2 (1,50,0) (2,50,0)
			- undo YU => 0 (1,50,0) (2,50,0) (4,3,3)`,
		"changed between accidents that cancel each other": `
			X insert into @ values (3, 3, 3), (4, 4, 4)
			- update @ set id = 5 where id = 3
			Y delete from @ where id = 5
			- undo XY => 0 (1,50,0) (2,50,0)
			- undo Y => 2 (1,50,0) (2,50,0)`,
		"inserted again twice, or updated into the lost row": `
			- insert into t values (3, 3, 3)
			X delete from t
			- insert into t values (1, 50, 0), (2, 7, 7), (3, 0, 0)
			- update t set b = 1 where id = 1
			- delete from t where id = 1
			Y insert into t values (1, 50, 1); update t set a = 3, b = 3 where id = 3
			- undo X skip => 1 (1,50,1) (2,7,7) (3,3,3)
			- undo Y => 2 (1,50,1) (2,7,7) (3,3,3)`,
	})
}

func TestInsertedRowsThatSeemGone_Slow(t *testing.T) {
	play(t, map[string]string{
		"a replacement": `
			X delete from t; insert into t values (1, 7, 7), (3, 3, 3), (4, 4, 4)
			Y delete from t where id < 4
			- undo X => 1 (4,4,4)
			- undo XY => 0 (1,50,0) (2,50,0)`,
		"deleted and inserted again twice": `
			X truncate t
			- insert into t values (1, 50, 0)
			- delete from t
			Y insert into t table k
			- undo XY => 1 (1,50,0) (2,50,0)`,
		"loaded again without a key": `
			X insert into k values (3, 3, 3), (3, 3, 3), (4, 4, 4)
			- truncate k
			- insert into k values (3, 3, 3)
			- undo X => 1 (1,50,0) (2,50,0)`,
	})
}

func TestRelianceAfterThePlan_Slow(t *testing.T) {
	s := stage{t, recording.New(t, tablesLikeT("replaced"))}
	older := s.plan(undoOptions{}, s.Commit("delete from t where id = 1"))
	newer := s.plan(undoOptions{}, s.Commit("insert into t values (1, 10)"))
	unrelated := s.plan(undoOptions{SkipConflicts: true}, s.Commit("delete from replaced; insert into replaced values (1, 7)"))

	s.Commit(`create role mute; grant all on t to mute;
		do $$ declare f regprocedure; begin
			for f in select oid from pg_proc where proname = 'pg_logical_emit_message' loop
				execute format('revoke all on function %s from public', f);
			end loop;
		end $$`)
	s.wantText(fmt.Sprint(s.apply(older, s.connect("set session authorization mute"))), "relies on later changes")
	s.must(s.apply(older, s.connect("")))
	s.wantText(fmt.Sprint(s.apply(newer, s.connect(""))), "in the meantime")

	s.Commit("delete from replaced")
	s.must(s.apply(unrelated, s.connect("")))
	s.wantRows("replaced", "(2,20) (3,)")
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

// Transaction 3 is one of initdb, and so precedes the history.
func TestOlderUndoOfExpiredTransaction_Slow(t *testing.T) {
	s := stage{t, recording.New(t, tablesLikeT("other"))}
	related := s.Commit("insert into t values (4, 4)")
	unrelated := s.Commit("insert into other values (4, 4)")
	s.Commit("select pg_logical_emit_message(true, 'everpage.undo', 'whole 3 tables=' || 't'::regclass::oid)")
	_, text := tryUndo(t, s.Recording, undoOptions{}, related.XID)
	s.wantText(text, "no longer in the history")
	applyUndo(t, s.Recording, undoOptions{}, unrelated.XID)
	s.wantRows("other", "(1,10) (2,20) (3,)")
}

func TestIntendedUpdateWithStamp_Slow(t *testing.T) {
	s := stage{t, recording.New(t, `create table t (id int primary key, banned bool, name text, stamp timestamptz, seen timestamptz, updated_at int);
		insert into t select generate_series(1, 6), false`)}
	accident := s.Commit("update t set banned = true, stamp = now()")
	s.Commit("update t set banned = true, stamp = now() where id = 1; update t set banned = true, updated_at = 1 where id = 2")
	s.Commit("update t set name = 'Ann', stamp = now() where id in (1, 3); update t set seen = now() where id = 4")
	s.Commit("alter table t add w int; update t set w = 1, stamp = now() where id = 5")
	planned := s.plan(undoOptions{Merge: true, SkipConflicts: true}, accident)
	s.Commit("update t set banned = true, stamp = now() where id = 6")
	s.must(s.apply(planned, s.connect("")))
	s.wantRows("(select id from t where banned) banned", "(1) (2) (6)")
}

func TestInterruptedAbsenceInReload_Slow(t *testing.T) {
	s := stage{t, recording.New(t, tablesLikeT())}
	drop := s.Commit("drop table t; create table t (id int primary key, v int)")
	s.Commit("insert into t values (1, 10)")
	s.Commit("delete from t")
	load := s.Commit("insert into t values (1, 10), (2, 20)")
	options := s.withDump()
	options.EmptyNewTables = true
	options.SkipConflicts = true
	if report, text := applyUndo(t, s.Recording, options, drop.XID, load.XID); report.ConflictCount != 1 {
		t.Errorf("want a conflict for row 1:\n%s", text)
	}
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func TestParentReplacedDuringReload_Slow(t *testing.T) {
	const create = `create table p (id int primary key, name text); create table c (id int primary key, up int references p);
		insert into p values (1, 'Ann'), (2, 'Cy');`
	s := stage{t, recording.New(t, create+"insert into p values (3, 'Di'); insert into c values (1, 1), (2, 2), (3, 3)")}
	first := s.Commit("drop table c, p;" + create)
	s.Commit("delete from p where id = 1; insert into p values (1, 'Bob')")
	last := s.Commit("insert into p values (3, 'Di')")
	options := s.withDump()
	options.EmptyNewTables = true
	options.SkipConflicts = true
	applyUndo(t, s.Recording, options, first.XID, last.XID)
	s.wantRows("c", "(2,2) (3,3)")
}
