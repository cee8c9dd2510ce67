package undo_test

import (
	"testing"

	"everpage/deploy/test/recording"
)

// Only the key is left to compare parent 1 by. Parent 2 was back before the column went, and parent 3 had no value in it.
// A column that was dropped before the accident does not count.
func TestParentsEqualWithoutDroppedColumn_Slow(t *testing.T) {
	s := stage{t, recording.New(t, threeRows+children)}
	s.Commit("alter table t add old int; update t set old = 1; alter table t drop old")
	accident := s.Commit("delete from c; delete from t")
	s.Commit("insert into t values (2, 20)")
	s.Commit("alter table t drop v")
	last := s.Commit("insert into t values (4)")
	s.Commit("insert into t values (1), (3)")
	_, text := applyUndo(t, s.Recording, undoOptions{SkipConflicts: true}, accident.XID, last.XID)
	s.wantRows("c", "(2,2) (3,3)")
	s.wantText(text, "c id=1"+adopted)
}
