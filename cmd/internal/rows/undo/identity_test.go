package undo_test

import (
	"strings"
	"testing"

	"everpage/cmd/internal/rows/undo"
	"everpage/deploy/test/recording"
)

func TestRowIdentity_Slow(t *testing.T) {
	play(t, map[string]string{
		"reloaded in between": `
			X update t set a = 0
			- truncate t; insert into t values (1, 0, 7)
			Y update t set b = 9
			- undo XY merge skip => 2 (1,0,7)`,
		"exchanged among equal rows": `
			- update t set a = id
			X update t set a = 0
			- alter table t alter id type int using 3 - id
			- undo X merge skip => 2 (1,0,0) (2,0,0)
			- undo X trust => 0 (1,1,0) (2,2,0)`,
		"renumbered from text": `
			- alter table t alter id type text
			X delete from t where id = '1'
			- alter table t alter id type int using id::int + 1000
			- undo X skip => 1 (1002,50,0)`,
		"replaced, and then updated": `
			X delete from t; insert into t values (1, 7, 7), (2, 8, 8)
			- update t set b = 9 where id = 1
			- undo X merge skip => 2 (1,7,9) (2,50,0)`,
		"replaced by a row that must stay": `
			X delete from t where id = 1; insert into t values (1, 7, 7); alter table t add unique (a)
			- undo X skip => 2 (1,7,7) (2,50,0)`,
		"renumbered by the accident": `
			X alter table t alter id type int using id + 10
			Y update t set b = 9 where id = 11
			- undo X merge skip => 4 (11,50,9) (12,50,0)
			- undo XY => 0 (1,50,0) (2,50,0)`,
		"returned, and deleted on purpose": `
			X delete from t
			- insert into t values (1, 50, 0)
			- delete from t
			- undo X skip => 1 (2,50,0)`,
		"equal rows without a key, in parts": `
			- update @ set id = id, a = 40 + id
			X update k set id = 0, a = 0
			- undo X a=42 => 0 (1,41,0) (2,42,0) / (0,0,0) (2,42,0)
			- undo X => 0 (1,41,0) (2,42,0)`,
	})
}

// Child 7 belonged to a parent that the selected transactions both inserted and deleted.
func TestChildOfPassingParent(t *testing.T) {
	undoScenarios(t, map[string]scenario{"passing": {
		setup: threeRows + children, accident: reseed, between: "insert into c values (7, 1)", second: "delete from c; delete from t",
		from: "c", want: "(1,1) (2,2) (3,3)", conflicts: []string{"c id=7" + adopted},
	}})
}

// A rewrite of a large table begins where the last sequential scan stopped.
func TestKeyWidenedBySynchronizedScan_Slow(t *testing.T) {
	r := recording.New(t, `create table t (id int primary key, v int, pad char(500) default '') with (fillfactor = 10);
		insert into t select generate_series(1, setting::int / 4 + 99), 1 from pg_settings where name = 'shared_buffers'`)
	accident := r.Commit("update t set v = 0 where id = 1; delete from t where id = 2")
	r.Commit("select pad from t limit 50; alter table t alter id type bigint")
	if first := r.Primary.MustSQL(t, recording.Database, "select id from t where ctid = '(0,1)'")[0][0]; first == "1" {
		t.Fatal("the scan began with the first row")
	}
	if report, text := applyUndo(t, r, undo.Options{}, accident.XID); report.ConflictCount != 0 || report.Rows() != 2 {
		t.Error(strings.TrimSpace(text))
	}
}
