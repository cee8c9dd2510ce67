package undo_test

import (
	"testing"

	"everpage/deploy/test/recording"
)

// Neither dropped column has values to fill in, so the undo updates no row. Restoring it still gives all rows a new xmin.
// Only computed is written after the plan, which makes the undo look its rows up in the history again.
func TestInsertedRowsOfRewrittenTable_Slow(t *testing.T) {
	s := stage{t, recording.New(t, `create domain positive int check (value > 0);
		create table computed (id int primary key, v int generated always as (id) stored);
		create table checked (id int primary key, v positive)`)}
	accident := s.Commit(`alter table computed drop v; insert into computed values (1), (2), (3);
		alter table checked drop v; insert into checked values (1)`)
	s.Commit("update computed set id = id where id = 2; insert into checked values (4)")
	planned := s.plan(undoOptions{SkipConflicts: true}, accident)
	s.Commit("update computed set id = id where id = 3")
	s.must(s.apply(planned, s.connect("")))
	s.wantRows("computed", "(2,2) (3,3)")
	s.wantRows("checked", "(4,)")
}
