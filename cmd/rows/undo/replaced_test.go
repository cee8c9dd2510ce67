package undo_test

import (
	"strings"
	"testing"

	"everpage/deploy/test/recording"
)

func TestMovedDatabase_Slow(t *testing.T) {
	r := recording.New(t, threeRows+children)
	r.Primary.MustSQL(t, "template1", "set allow_in_place_tablespaces = on", "create tablespace other location ''")
	first, second := r.Commit("update t set v = 0; delete from c"), r.Commit("insert into t values (4), (5)")
	r.Commit("update t set v = 1 where id = 1")
	r.Primary.MustSQL(t, "template1", "alter database "+recording.Database+" set tablespace other")
	r.Commit("delete from t where id in (2, 4); insert into t values (2, 0), (4, null)")
	applyUndo(t, r, undoOptions{Merge: true, SkipConflicts: true}, first.XID)
	r.Primary.MustSQL(t, "template1", "alter database "+recording.Database+" set tablespace pg_default")
	_, text := applyUndo(t, r, undoOptions{Merge: true, SkipConflicts: true}, second.XID)
	if got := r.Primary.MustSQL(t, recording.Database, sortedRows("t left join c using (id)"))[0][0]; got != "(1,1,1) (2,0,2) (3,,3) (4,,)" {
		t.Errorf("got %s, and\n%s", got, text)
	}
}

func TestRewrittenKeys_Slow(t *testing.T) {
	const rewrite, deletion = "; alter table t alter v type bigint", "delete from t where id = 3"
	const permute, seed = "; alter table t alter id type int using 3 - id;", "; insert into t values (1, 91), (2, 20), (3, null)"
	permuted := func(later, want string) scenario {
		return scenario{setup: threeRows, accident: deletion, later: later, want: want, conflicts: []string{"t id=3" + misfit}}
	}
	scenarios := map[string]scenario{
		"updated": {
			setup: threeRows + children + " where id < 3", accident: "update t set v = 0; insert into t values (4);" + deletion + rewrite,
			later: "insert into c values (7, 1)", want: "(1,10) (2,20) (3,)",
		},
		"repacked": { // as pg_repack does, it exchanges the files in pg_class
			setup: "create table t as select 1 id, 10 v; create table x as select 1 id, 0 v", accident: "update t set v = 0", want: "(1,10)",
			later: `update pg_class a set relfilenode = b.relfilenode from pg_class b
				where (a.oid, b.oid) in (('t'::regclass, 'x'::regclass), ('x'::regclass, 't'::regclass))`,
		},
		"relogged": {setup: threeRows, accident: "alter table t set unlogged; update t set v = 0; alter table t set logged", want: "(1,10) (2,20) (3,)"},
		"migrated": {
			setup: threeRows + children, accident: "delete from c", later: rewrite + " using v * 2; insert into t values (4); update t set v = 0",
			from: "c", want: "(1,1) (2,2) (3,3)",
		},
		"permuted":  permuted(permute, "(1,20) (2,10)"),
		"grown":     permuted(permute+"insert into t values (4, 40)", "(1,20) (2,10) (4,40)"),
		"shrunk":    permuted("delete from t where id = 1"+permute, "(1,20)"),
		"reordered": {setup: threeRows, accident: deletion, later: "update t set v = v where id = 1" + rewrite, want: "(1,10) (2,20) (3,)"},
	}
	const empty = "; delete from c; delete from t"
	for name, sql := range map[string]string{
		"truncated": "truncate t, c" + seed + rewrite, "truncated_last": rewrite + "; truncate t, c" + seed,
		"deleted": empty + seed + rewrite, "deleted_last": rewrite + empty + seed, "chained": "update t set v = 0" + empty + rewrite + seed,
		"twice": rewrite + empty + seed + "; alter table t alter v type int",
	} {
		scenarios[name] = scenario{
			setup: threeRows + children, accident: sql, later: "insert into c values (7, 1)",
			want: "(1,91) (2,20) (3,)", conflicts: []string{"t id=1: a newer row", "t id=1" + inTheWay, "c id=1" + adopted},
		}
		scenarios["later_"+name] = scenario{
			setup: threeRows + children, accident: "delete from c", later: sql, from: "c", want: "(2,2) (3,3)", conflicts: []string{"c id=1" + adopted},
		}
	}
	scenarios["twice"].conflicts[1] = "t id=1: rows got other keys" // nothing shows that the two rows differ
	t.Run("one", func(t *testing.T) { undoScenarios(t, scenarios) })
	scenarios["other"] = scenario{setup: threeRows, second: deletion, want: "(1,10) (2,20) (3,)"}
	t.Run("several", func(t *testing.T) { undoScenarios(t, scenarios) })
}

func TestRetargetedForeignKey_Slow(t *testing.T) {
	r := recording.New(t, threeRows+children+"; update c set up = null where id > 1")
	accident := r.Commit("delete from c")
	r.Commit(`alter table t rename to old; create table t (like old including all); insert into t values (1, 99);
		alter table c drop constraint c_up_fkey, add foreign key (up) references t`)
	if report, text := applyUndo(t, r, undoOptions{}, accident.XID); report.ConflictCount != 1 || !strings.Contains(text, "--trust-keys") {
		t.Error(text)
	}
	report, text := applyUndo(t, r, undoOptions{TrustKeys: true, Stale: "detached"}, accident.XID)
	if report.ConflictCount != 0 || report.Rows() != 3 || !strings.Contains(text, "not checked: if an undo") {
		t.Error(text)
	}
}
