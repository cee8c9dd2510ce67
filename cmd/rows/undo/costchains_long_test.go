//go:build long

package undo_test

import (
	"fmt"
	"testing"

	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

// This file has the cases of the test of cost in which each row depends on the next. The view data has two lists, with the
// positive and the negative IDs. The undo must follow one to its end, and not stray into the other.

// chainCase is an accident in the table t, with a later transaction that puts one end of the positive list in conflict.
type chainCase struct {
	setup, accident, later string
	related                string // a condition that selects a row of the negative list, in place of the conflict
}

const (
	emptyList  = "create table t (like data, primary key (id), foreign key (up) references t);"
	linkedList = emptyList + "insert into t table data;"
	rankedList = "create table t (like data, primary key (id), unique (v) deferrable); insert into t table data;"
	touchFirst = "update t set note = 'later' where id = 1"
	touchLast  = "update t set note = 'later' where id = (select max(id) from t)"
)

var chainCases = map[string]chainCase{
	"missing parents": {setup: linkedList, accident: "delete from t", later: "insert into t values (1)"},
	"former parents": {
		setup: linkedList, accident: "delete from t", later: "alter table t drop constraint t_up_fkey; insert into t values (1)",
	},
	"referenced rows": {setup: emptyList, accident: "insert into t table data", later: touchLast},
	"unique values":   {setup: rankedList, accident: "update t set v = v + 1", later: touchFirst},
	"excluded ranges": {
		setup:    "create table t (like data, primary key (id), exclude using gist (int4range(v, v + 1) with &&) deferrable); insert into t table data",
		accident: "update t set v = v + 1", later: touchFirst,
	},
	"replaced rows": {setup: rankedList, accident: "delete from t; insert into t select id, up, v + 1 from data", later: touchFirst},
	"reused keys":   {setup: linkedList, accident: "delete from t; insert into t select id, up, 0 from data", later: touchLast},
	"referenced values": {
		setup: `create table t (like data, primary key (id), unique (v)); insert into t table data order by id;
			create table child (v int references t (v)); insert into child select v from data where v > 0 and v < (select max(v) from data)`,
		accident: "update t set v = v - 1", later: touchFirst,
	},
	"two tables": {
		setup: `create table t (like data, primary key (id)); insert into t table data;
			create table u (id int primary key references t); insert into u select id from data; alter table t add foreign key (up) references u`,
		accident: "delete from t; delete from u", later: "insert into t values (1)",
	},
	"related rows": {setup: linkedList, accident: "delete from t", related: "id = (select min(id) / 2 from data)"},
}

func (c chainCase) rowsRead(t *testing.T, rows int) (float64, string) {
	const data = `create view data as select i as id, nullif(i - sign(i)::int, 0) as up, i as v, null::text as note
		from generate_series(-%d, %[1]d) i where i <> 0`
	s := stage{t, recording.New(t, fmt.Sprintf(data, rows/2), c.setup, "create table wanted as select * from t where id < 0")}
	s.Primary.MustSQL(t, recording.Database, "alter system set autovacuum = off", "select pg_reload_conf()")
	accident := s.Commit("set local session_replication_role = replica;" + c.accident)
	s.Commit(c.later + "; insert into wanted select * from t where id > 0")
	options := undoOptions{SkipConflicts: true}
	if c.related != "" {
		options = undoOptions{Tables: []pgcatalog.RelName{{Relation: "t"}}, Where: c.related, Related: true}
	}
	s.must(s.apply(s.plan(options, accident), s.connect(logPlans)))
	s.wantRows("((table t except all table wanted) union all (table wanted except all table t)) difference", "")
	return s.rowsRead()
}
