package undo_test

import "testing"

func TestLaterRebuilds_Slow(t *testing.T) {
	play(t, map[string]string{
		"copied": `
			X alter table t drop b; alter table t add b int
			- create table c (like t including all); insert into c table t; drop table t; alter table c rename to t
			- undo X => 0 (1,50,0) (2,50,0)`,
		"renumbered": `
			X alter table t drop b
			- alter table t alter id type int using id + 1
			- undo X skip => 2 (2,50,) (3,50,)`,
		"copied without the column": `
			X alter table t drop b
			- create table c (like t including all); insert into c table t; drop table t; alter table c rename to t
			- undo X => 0 (1,50,0) (2,50,0)`,
	})
}
