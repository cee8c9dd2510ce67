package undo_test

import (
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Package conversion tests which migrations cause doubt. These tests cover which rows of an undo it concerns.

const (
	deleteFirst = "delete from t where id = 1;"
	toCents     = "alter table t alter v type bigint using v * 100;"
	doubted     = misfit + "transaction"
)

func TestConvertingMigrations_Slow(t *testing.T) {
	const legacy = "alter table t add w text not null default 'legacy'; alter table t alter w set default 'trial';"
	undoScenarios(t, map[string]scenario{
		"deleted": {setup: threeRows, accident: deleteFirst, later: toCents, want: "(2,2000) (3,)", conflicts: []string{"t id=1" + doubted}},
		"reverted": { // the migration leaves the accident's 0 as it is
			setup: threeRows, accident: "update t set v = 0 where id = 1", later: toCents,
			want: "(1,0) (2,2000) (3,)", conflicts: []string{"t id=1" + doubted},
		},
		"other_column": {
			setup: threeRows + "alter table t add w int", accident: "update t set w = 1 where id = 3", later: toCents, want: "(1,1000,) (2,2000,) (3,,)",
		},
		"in_between": {
			setup: threeRows, accident: deleteFirst, between: toCents, second: "delete from t",
			want: "(2,2000) (3,)", conflicts: []string{"t id=1" + doubted},
		},
		"by_the_accident": {setup: threeRows, accident: deleteFirst, second: toCents, want: "(1,10) (2,20) (3,)"},
		"partitions":      {setup: partitioned, accident: "drop table t1", later: "alter table t add w int; update t set w = v", want: "(2,20,20)", conflicts: []string{"t id=1" + doubted}},
		"wider_tree": {
			setup: partitioned + "; create table t3 partition of t default; insert into t values (3, 30)", accident: deleteFirst,
			later: "alter table t alter v type bigint", want: "(1,10) (2,20) (3,30)",
		},
		"zeros": {
			setup: threeRows + "update t set v = 0 where id > 1", accident: "delete from t where id < 3", later: toCents,
			want: "(2,0) (3,0)", conflicts: []string{"t id=1" + doubted},
		},
		"detached": {
			setup: partitioned, accident: deleteFirst, want: "(2,20)", conflicts: []string{"t id=1" + doubted},
			later: "alter table t detach partition t1; alter table t1 alter v type int using -v; alter table t attach partition t1 for values in (1)",
		},
		"own_backfill": {
			setup: threeRows, accident: deleteFirst + "alter table t add w int; update t set w = id",
			want: "(2,20,2) (3,,3)", conflicts: []string{"t id=1" + doubted},
		},
		"own_backfill_first": {
			setup: threeRows, accident: "alter table t add w int; update t set w = id", second: deleteFirst,
			want: "(2,20,2) (3,,3)", conflicts: []string{"t id=1" + doubted},
		},
		"reused_label": {
			setup: "create type e as enum ('a', 'b'); create table t as select 1 id, 'a'::e v", accident: deleteFirst,
			later: "alter type e rename value 'a' to 'z'; alter type e rename value 'b' to 'a'", want: "(1,z)",
		},
		"keyless": { // the good row now reads like the inserted one
			setup: "create table t as select 1::numeric v", accident: "insert into t values (100)", later: toCents,
			want: "(100) (10000)", conflicts: []string{"t v=100" + doubted},
		},
		"unwitnessed": {
			setup: threeRows + "insert into t values (4)", accident: "delete from t where id < 4", later: toCents,
			want: "(3,) (4,)", conflicts: []string{"t id=1" + doubted, "t id=2" + doubted},
		},
		"legacy":       {setup: threeRows, accident: deleteFirst, between: legacy, later: "cluster t using t_pkey", from: "t where id = 1", want: "(1,10,legacy)"},
		"own_legacy":   {setup: threeRows, accident: deleteFirst + legacy + "cluster t using t_pkey", from: "t where id = 1", want: "(1,10,legacy)"},
		"late_default": {setup: threeRows, accident: deleteFirst, later: "alter table t add w int; alter table t alter w set default 7", want: "(1,10,) (2,20,) (3,,)"},
		"volatile":     {setup: threeRows, accident: deleteFirst, later: "alter table t add w serial", want: "(1,10,3) (2,20,1) (3,,2)"},
		"backfilled": {
			setup: threeRows, accident: deleteFirst, between: "alter table t add w int; update t set w = id", second: "delete from t",
			want: "(2,20,2) (3,,3)", conflicts: []string{"t id=1" + doubted},
		},
	})
}

// The nodes keep no notes of these small updates.
func TestMigrationWithoutTransaction_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows+"insert into t values (4, 40); create table u (like t including all); insert into u table t")}
	accident := s.Commit(deleteFirst + "delete from u where id = 1")
	s.Commit("alter table t rename v to cents; alter table u rename v to w")
	s.Commit("update t set cents = cents * 100; update u set w = 0 where id = 2")
	applyUndo(t, s.Recording, undoOptions{SkipConflicts: true}, accident.XID)
	s.wantRows("t", "(2,2000) (3,) (4,4000)")
	s.wantRows("u", "(1,10) (2,0) (3,) (4,40)")
}

// The accident's own update of most rows of u, between two of the application, is no conversion.
func TestMigrationInBatches_Slow(t *testing.T) {
	s := stage{t, recording.New(t, `create table t (id int primary key, v int, n int); create table u (like t including all);
		insert into t select g, g from generate_series(1, 4) g; insert into u table t`)}
	first := s.Commit(deleteFirst)
	s.Commit("update u set n = 1 where id = 4")
	second := s.Commit("update u set v = 0 where id < 4")
	s.Commit("alter table t rename v to cents; alter table u rename v to w")
	for _, id := range []string{"2", "3", "4"} {
		s.Commit("update u set n = n + 1 where id = 4; update t set cents = cents * 100 where id = " + id)
	}
	applyUndo(t, s.Recording, undoOptions{SkipConflicts: true}, first.XID, second.XID)
	s.wantRows("t", "(2,200,) (3,300,) (4,400,)")
	s.wantRows("u", "(1,1,) (2,2,) (3,3,) (4,4,4)")
}

func TestConversionAfterThePlan_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows)}
	accident := s.Commit(deleteFirst)
	early := s.plan(undoOptions{}, accident)
	migration := s.Commit("alter table t alter v type int using v * 100")
	s.wantError(s.apply(early, s.connect("")), "has been altered")

	// A condition in today's unit cannot tell whether it means the row.
	report, text := applyUndo(t, s.Recording, undoOptions{Tables: []pgcatalog.RelName{{Relation: "t"}}, Where: "v = 1000"}, accident.XID)
	if report.ConflictCount != 1 {
		t.Error(text)
	}

	applyUndo(t, s.Recording, undoOptions{}, migration.XID)
	applyUndo(t, s.Recording, undoOptions{}, accident.XID)
	s.wantRows("t", "(1,10) (2,20) (3,)")
}

func TestExchangedNamesInReloadedTable_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows)}
	load := s.Commit("drop table t;" + threeRows)
	renames := s.Commit("alter table t rename v to w; alter table t rename id to v; alter table t rename w to id")
	source := &rowchange.Source{Pages: s.Pages, Clone: s.Clone}
	set, err := source.Select(t.Context(), rowchange.Selection{XIDs: []pg.TransactionID{load.XID, renames.XID}})
	s.must(err)
	outline, err := plan.NewOutline(t.Context(), source, renames.Position, set)
	s.must(err)
	_, err = plan.Read(t.Context(), outline, plan.Options{EmptyNewTables: true})
	s.wantError(err, "has passed to another column")
}
