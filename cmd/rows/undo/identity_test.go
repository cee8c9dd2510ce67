package undo_test

import (
	"strings"
	"testing"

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
		"returned, and restored under an earlier key": `
			W alter table t alter id type int using id + 10
			X delete from t where id = 11
			Y insert into t values (11, 50, 0)
			- undo WXY => 0 (1,50,0) (2,50,0)
			- undo X skip => 1 (1,50,0) (2,50,0)`,
		"dropped before its children, and created again": twoChildren + `
			X drop table t cascade
			Y delete from c
			- create table t (id int primary key, a numeric, b int); insert into t values (3)
			- undo XY => 0 (1,50,0) (2,50,0) (3,,)`,
		"returned, and deleted on purpose": `
			X delete from t
			- insert into t values (1, 50, 0)
			- delete from t
			- undo X skip => 1 (2,50,0)`,
		"NULL in a column that was added again with a default": `
			- update t set b = null where id = 1
			X alter table t drop b
			- alter table t add b int default 7
			- undo X => 0 (1,50,) (2,50,0)`,
		"equal rows without a key, in parts": `
			- update @ set id = id, a = 40 + id
			X update k set id = 0, a = 0
			- undo X a=42 => 0 (1,41,0) (2,42,0) / (0,0,0) (2,42,0)
			- undo X => 0 (1,41,0) (2,42,0)`,
	})
}

func TestSelectedUndo_Slow(t *testing.T) {
	play(t, map[string]string{
		"with what it undid": `
			X delete from @
			U undo X => 0 (1,50,0) (2,50,0)
			- undo XU => 0 (1,50,0) (2,50,0)
			Y update @ set a = 0
			- undo XUY => 0 (1,50,0) (2,50,0)`,
		"undone, and run twice again": `
			X delete from @
			U undo X => 0 (1,50,0) (2,50,0)
			- undo U id=1 => 0 (2,50,0)
			- undo X => 0 (1,50,0) (2,50,0)
			- undo X => 0 (1,50,0) (2,50,0)`,
	})
}

// A second undo inserts no row again, even if the first had to store it differently.
func TestRepeatedUndo_Slow(t *testing.T) {
	play(t, map[string]string{
		"with another scale": `
			X delete from @ where id = 1
			- alter table @ alter a type numeric(5, 1)
			- undo X => 0 (1,50.0,0) (2,50.0,0)
			- undo X skip => 1 (1,50.0,0) (2,50.0,0)`,
		"in part, with another scale": `
			X delete from k
			- insert into k values (8, 8, 8), (9, 9, 9)
			- alter table @ alter a type numeric(5, 1)
			- delete from k
			- undo X id=1 => 0 (1,50.0,0) (2,50.0,0) / (1,50.0,0)
			- undo X skip => 2 (1,50.0,0) (2,50.0,0) / (1,50.0,0)`,
		"into a successor": `
			X delete from @ where id = 1
			- alter table @ drop b, add b bigint
			- undo X => 0 (1,50,0) (2,50,)
			- undo X skip => 1 (1,50,0) (2,50,)`,
		"into another partition": `
			- drop table k; create table k (like t) partition by list (id); create table rest partition of k default; insert into k table t
			X delete from @ where id = 1
			- create table ones partition of k for values in (1)
			- undo X => 0 (1,50,0) (2,50,0)
			- undo X skip => 1 (1,50,0) (2,50,0)`,
		"with other bytes for the same text": `
			- alter table @ add f float8; update @ set f = -'NaN'::float8
			X delete from @ where id = 1
			- undo X => 0 (1,50,0,NaN) (2,50,0,NaN)
			- undo X skip => 1 (1,50,0,NaN) (2,50,0,NaN)`,
		"into an unlogged table": `
			X delete from @ where id = 1
			- alter table k set unlogged
			- undo X => 0 (1,50,0) (2,50,0)
			- undo X skip => 1 (1,50,0) (2,50,0)`,
		"in part, with rows that differ only in a converted column": `
			- update @ set a = id
			- update k set id = 0
			X delete from k
			- insert into k values (8, 8, 8), (9, 9, 9)
			- alter table k alter a type float8
			- delete from k
			- undo X a=2 => 0 (1,1,0) (2,2,0) / (0,2,0)
			- undo X skip => 1 (1,1,0) (2,2,0) / (0,2,0)`,
		"with a merged generated column": `
			- alter table @ add g numeric generated always as (a + b) stored; delete from @ where id = 2
			X update @ set a = 0
			- update @ set b = 1
			Y delete from @
			- undo XY merge => 0 (1,50,1,51)
			- undo XY merge => 0 (1,50,1,51)`,
		"by an update, as release 0.4 did": `
			X delete from t; insert into t values (1, 7, 7), (2, 8, 8)
			- update t set a = 50, b = 0; select pg_logical_emit_message(true, 'everpage.undo', 'whole $X')
			- delete from t where id = 1
			- undo X skip => 2 (2,50,0)`,
	})
}

const twoChildren = `
	- create table c (id int primary key, up int references t initially deferred); insert into c values (1, 1), (2, 2)`

// Rows are not equal just because they differ only in columns that have changed since.
func TestEqualityAfterDDL_Slow(t *testing.T) {
	const lostChildren = twoChildren + "\nX delete from c"
	const replaceKey = `
		- alter table t drop id cascade; alter table t rename n to id; alter table t add primary key (id)
		- alter table c add foreign key (up) references t`
	play(t, map[string]string{
		"retyped": lostChildren + `
			- delete from t where id = 1
			- alter table t alter a type float8
			- insert into t values (1, 99, 0)
			- undo X => 1 (1,99,0) (2,50,0)`,
		"added": lostChildren + `
			- alter table t add name text; update t set name = 'Ann'
			- delete from t; insert into t values (1, 50, 0, 'Bob'), (2, 50, 0, 'Ann')
			- undo X => 1 (1,50,0,Bob) (2,50,0,Ann)`,
		"dropped": lostChildren + `
			- delete from t; insert into t values (1, 50, 7), (2, 50, 0)
			- alter table t drop b
			- undo X => 1 (1,50) (2,50)`,
		"retyped in a copy": `
			X update t set b = 9 where id = 1
			- create table n (id int primary key, a float8, b int); insert into n values (1, 777, 9); drop table t; alter table n rename to t
			- undo X skip => 1 (1,777,9)`,
		"written with a rewrite": `
			X insert into t values (3, 3, 3)
			- alter table t add w int
			- update t set w = 9 where id = 3; alter table t alter b type bigint
			- undo X merge skip => 1 (1,50,0,) (2,50,0,) (3,3,3,9)`,
		"key copied to a wider column": lostChildren + `
			- alter table t add n bigint; update t set n = id` + replaceKey + `
			- undo X => 0 (50,0,1) (50,0,2)`,
		"keys exchanged in a wider column": lostChildren + `
			- alter table t add n bigint; update t set n = 3 - id` + replaceKey + `
			- undo X => 2 (50,0,1) (50,0,2)`,
		"keys exchanged in a column of another type": lostChildren + `
			- alter table t add n numeric; update t set n = 3 - id` + replaceKey + `
			- undo X => 2 (50,0,1) (50,0,2)`,
		"keys exchanged in a serial column": lostChildren + `
			- update t set b = 0 where id = 1
			- alter table t add n serial` + replaceKey + `
			- undo X => 2 (50,0,1) (50,0,2)`,
		"another column referenced": lostChildren + `
			- alter table t add n int unique; update t set n = 3 - id
			- alter table c drop constraint c_up_fkey, add foreign key (up) references t (n)
			- undo X => 2 (1,50,0,2) (2,50,0,1)`,
	})
}

// A condition selects a row together with the one that replaced it.
func TestPartOfReplacedRows_Slow(t *testing.T) {
	play(t, map[string]string{
		"by either row": `
			X delete from t; insert into t values (1, 7, 7), (2, 8, 8)
			- undo X a=7 => 0 (1,50,0) (2,8,8)
			- undo X a=50 => 0 (1,50,0) (2,50,0)`,
		"related": twoChildren + `
			X delete from c; delete from t; insert into t values (1, 7, 7), (2, 8, 8); insert into c values (1, 2), (2, 1)
			- undo X id=1 related => 0 (1,50,0) (2,50,0)`,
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
	if report, text := applyUndo(t, r, undoOptions{}, accident.XID); report.ConflictCount != 0 || report.Rows() != 2 {
		t.Error(strings.TrimSpace(text))
	}
}
