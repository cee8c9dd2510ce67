package undo_test

import (
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

func TestRefusalNamesDeletersOfParents_Slow(t *testing.T) {
	r := recording.New(t, `create table t (id int primary key); insert into t select generate_series(1, 4);
		create table c (id int primary key, up int references t); insert into c select n, (n + 9) / 10 from generate_series(1, 30) n`)
	accident := r.Commit("delete from c").XID
	deleters := []pg.TransactionID{r.Commit("delete from t where id = 1").XID, r.Commit("savepoint s; delete from t where id = 2").XID}
	r.Commit("delete from t where id = 4")
	r.Commit("insert into c values (30, null)")

	report, text := applyUndo(t, r, undoOptions{Examples: 3}, accident)
	if !slices.Equal(report.ParentsDeletedBy, deleters) {
		t.Errorf("the parents were deleted by %v, want %v", report.ParentsDeletedBy, deleters)
	}
	grouped := strings.Count(text, "does not exist") == 3 && strings.Contains(text, "and 17 more of public.c for that reason\n  public.c id=30")
	if !grouped {
		t.Errorf("the conflicts are not grouped:\n%s", text)
	}
	report, text = applyUndo(t, r, undoOptions{SkipConflicts: true}, append(deleters, accident)...)
	if report.Rows() != 31 || report.ParentsDeletedBy != nil {
		t.Error(text)
	}
}
