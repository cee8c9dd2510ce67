package rowtrace_test

import (
	"fmt"
	"strings"
	"testing"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

// traceCase is transactions, separated by "|", that follow the insertion of row -1 into table @.
type traceCase struct {
	later string
	fate  rowtrace.Fate
	want  [4]int // the events that changed id, n and body, and all events; consecutive updates are one
}

func checkTraces(t *testing.T, cases []traceCase) {
	r := recording.New(t, "create view big as select string_agg(md5(i::text), '') from generate_series(1, 300) i")
	for i, c := range cases {
		table := &rowchange.Table{Schema: "public", Name: fmt.Sprint("t", i), Key: []int{0},
			Columns: []rowchange.Column{{Number: 1, Name: "id"}, {Number: 2, Name: "n"}, {Number: 3, Name: "body"}}}
		named := strings.NewReplacer("@", table.Name).Replace
		start := r.Commit(named("create table @ (id int primary key, n int, body text); insert into @ values (2, 0, ''), (-1, 40, (table big))"))
		trace := &rowtrace.Trace{Xmin: start.XID, At: start.LSN}
		trace.TID.Item = 2
		oids := r.Primary.MustSQL(t, recording.Database, named("select '@'::regclass::oid || ' ' || oid from pg_database where datname = current_database()"))
		fmt.Sscan(oids[0][0], &table.OID, &table.DatabaseOID)
		r.Primary.MustSQL(t, recording.Database, strings.Split(named(c.later), "|")...)
		tracer := &rowtrace.Tracer{Pages: r.Pages, From: start.LSN, Until: r.Commit(named("create schema @")).Position}
		err := tracer.Follow(t.Context(), table, []*rowtrace.Trace{trace})
		var got [4]int
		for _, e := range trace.Events {
			for _, i := range append(e.Changed, 3) {
				got[i]++
			}
		}
		if err != nil || trace.Fate != c.fate || got != c.want {
			t.Errorf("%s: got fate %d and %v (%v), want %d and %v", c.later, trace.Fate, got, err, c.fate, c.want)
		} else if c.fate == rowtrace.RowExists {
			if xmin := r.Primary.MustSQL(t, recording.Database, named("select xmin from @ where id = -1"))[0][0]; xmin != fmt.Sprint(trace.Xmin) {
				t.Errorf("%s: got xmin %d, want %s", c.later, trace.Xmin, xmin)
			}
		}
	}
}

func TestTrace(t *testing.T) {
	checkTraces(t, []traceCase{
		{later: "begin; update @ set n = 1; rollback | select from @ for update | vacuum freeze @"},
		{later: "update @ set n = 41 | vacuum @ | begin; select from @ for key share; savepoint s; update @ set n = 40; commit", want: [4]int{0, 1, 0, 1}},
		{later: "update @ set body = (table big) | update @ set body = reverse(body) | vacuum @", want: [4]int{0, 0, 1, 1}},
		{later: "update @ set id = id + 9 | update @ set id = id - 9", want: [4]int{1, 0, 0, 1}},
		{later: "cluster @ using @_pkey | update @ set n = 1 | alter table @ alter id type bigint | vacuum full @", want: [4]int{0, 1, 0, 1}},
		{later: "alter table @ alter n type bigint using n * 2", want: [4]int{0, 1, 0, 1}},
		{later: "alter table @ add m int | update @ set m = n | alter table @ drop n; alter table @ rename m to n", want: [4]int{3: 1}},
		{later: "create table @x as select body, n, id from @ order by id | drop table @; alter table @x rename to @"},
		{"update @ set id = id + 9 | vacuum full @", rowtrace.RowRekeyed, [4]int{1, 0, 0, 1}},
		{"delete from @ | vacuum @ | insert into @ values (2), (-1)", rowtrace.RowDeleted, [4]int{3: 1}},
		{"truncate @; insert into @ values (2), (-1)", rowtrace.RowDeleted, [4]int{3: 1}},
		{"alter table @ set unlogged", rowtrace.RowLost, [4]int{3: 1}},
	})
}

func TestTraceThroughRebuilds_Slow(t *testing.T) {
	const swap = "; drop table @; alter table @x rename to @"
	once := [4]int{3: 1}
	checkTraces(t, []traceCase{
		{later: "alter table @ alter id type text | alter table @ alter id type numeric using id::int"},
		{later: "alter table @ alter id type bigint; insert into @ values (3); update @ set n = 1", want: [4]int{0, 1, 0, 1}},
		{later: "delete from @ where id = 2; update @ set n = 1; alter table @ alter id type bigint", want: [4]int{0, 1, 0, 1}},
		{later: "create table @x as select * from @ order by id" + swap},
		{later: "drop table @; create table @ as select -1 id, 40 n, (table big) body", want: once},
		{later: "create table @x as table @ | drop table @ | alter table @x rename to @"},
		{"alter table @ drop n, drop body | alter table @ alter id type int using id - 3", rowtrace.RowLost, once},
		{"alter table @ alter id type int using 1 - id", rowtrace.RowLost, once},
		{"alter table @ alter id type text using id - 3", rowtrace.RowLost, once},
		{"alter table @ alter n type bigint; update @ set id = id + 9; update @ set id = 10 - id", rowtrace.RowLost, once},
		{"create table @x as select id, 7 n from @" + swap, rowtrace.RowLost, once},
		{"create table @x as table @ | drop table @ | create table @ as table @x", rowtrace.RowLost, once},
		{"create table @x (like @)" + swap, rowtrace.RowDeleted, once},
	})
}

// The transaction's commit is all that follows From, so no block changes after it.
func TestKeyTakenByOpenTransaction(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, n int); insert into t values (1, 1)")
	table := &rowchange.Table{Schema: "public", Name: "t", Key: []int{0}, Columns: []rowchange.Column{{Number: 1, Name: "id"}, {Number: 2, Name: "n"}}}
	oids := r.Primary.MustSQL(t, recording.Database, "select 't'::regclass::oid || ' ' || oid from pg_database where datname = current_database()")
	fmt.Sscan(oids[0][0], &table.OID, &table.DatabaseOID)
	written := r.Primary.MustSQL(t, recording.Database, "begin", "delete from t; insert into t values (1, 2)", "select pg_current_wal_insert_lsn()", "commit")
	from, err := pg.ParseLSN(written[0][0])
	if err != nil {
		t.Fatal(err)
	}
	tracer := &rowtrace.Tracer{Pages: r.Pages, From: from, Until: r.Commit("create schema s").Position}
	var tenures []rowtrace.Tenure
	err = tracer.Tenures(t.Context(), rowtrace.KeySearch{Parent: table, At: from, Last: from}, func(found rowtrace.Tenure) error {
		tenures = append(tenures, found)
		return nil
	})
	if err != nil || len(tenures) != 1 || tenures[0].Life == 0 {
		t.Errorf("got %v (%v), want the tenure of the deleted row", tenures, err)
	}
}
