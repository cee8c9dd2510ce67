package undo_test

import (
	"testing"

	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

func TestWhereReadsMisfit_Slow(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, v numeric, w int); insert into t values (1, 1.5, 1), (2, 2.5, 2), (3, 3, 3)")
	accident := r.Commit("delete from t where id <> 2; update t set w = 0")
	r.Commit("insert into t values (4, 4, 4)") // a second value shows that the change of type is a plain cast
	r.Commit("alter table t alter v type int")
	for where, conflicts := range map[string]int64{"v < 3": 2, "to_jsonb(t) ->> 'v' = '1.5'": 2, "id = 3": 0} {
		report, text := applyUndo(t, r, undoOptions{Tables: []pgcatalog.RelName{{Relation: "t"}}, Where: where}, accident.XID)
		if report.ConflictCount != conflicts {
			t.Errorf("%s: want %d conflicts, got\n%s", where, conflicts, text)
		}
	}
}
