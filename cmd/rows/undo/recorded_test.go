package undo_test

import (
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// applyUndo undoes transactions on the primary, and returns the report with its text.
func applyUndo(t *testing.T, r *recording.Recording, o undoOptions, xids ...pg.TransactionID) (*report.Report, string) {
	t.Helper()
	report, text := tryUndo(t, r, o, xids...)
	if report == nil {
		t.Fatal(text)
	}
	return report, text
}

// tryUndo is applyUndo, but returns nil and the message if Read or Prepare fails.
func tryUndo(t *testing.T, r *recording.Recording, o undoOptions, xids ...pg.TransactionID) (*report.Report, string) {
	t.Helper()
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, now := t.Context(), r.Commit("select pg_logical_emit_message(true, 'test', '')").Position
	source := &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	set, err := source.Select(ctx, rowchange.Selection{Branch: now.Branch, XIDs: xids})
	check(err)
	outline, err := plan.NewOutline(ctx, source, now, set)
	check(err)
	o.Wait, o.Limit = time.Minute, -1
	plan, err := readPlan(ctx, outline, o)
	if err != nil {
		return nil, err.Error()
	}
	defer plan.Close()
	conn, err := pgconn.Connect(ctx, r.Primary.URI(recording.Database))
	check(err)
	defer conn.Close(ctx)
	program, err := plan.Prepare(ctx, conn)
	if err != nil {
		return nil, err.Error()
	}
	report, err := program.Apply(ctx, conn)
	check(err)
	t.Cleanup(report.Close)
	check(program.NameTransactions(ctx, report))
	var text strings.Builder
	report.PrintWarning(&text)
	check(report.Print(&text))
	return report, text.String()
}

// scenario is an accident in a schema of its own.
type scenario struct {
	setup, accident, between, second, later string
	from, want                              string // the rows after the undo; of table t by default
	conflicts                               []string
}

// undoScenarios runs each phase of all scenarios as one transaction, and undoes accident and second together.
func undoScenarios(t *testing.T, scenarios map[string]scenario) {
	phase := func(sql func(scenario) string) (all string) {
		for name, s := range scenarios {
			if sql(s) != "" {
				all += "set local search_path = " + name + "; " + strings.ReplaceAll(sql(s), "{schema}", name) + ";\n"
			}
		}
		return all
	}
	r := recording.New(t, phase(func(s scenario) string { return "create schema {schema}; " + s.setup }))
	xids := []pg.TransactionID{r.Commit(phase(func(s scenario) string { return s.accident })).XID}
	if second := phase(func(s scenario) string { return s.second }); second != "" {
		r.Commit(phase(func(s scenario) string { return s.between }))
		xids = append(xids, r.Commit(second).XID)
	}
	r.Commit(phase(func(s scenario) string { return s.later }))
	_, text := applyUndo(t, r, undoOptions{SkipConflicts: true}, xids...)
	for name, s := range scenarios {
		got := r.Primary.MustSQL(t, recording.Database, "set search_path = "+name, sortedRows(cmp.Or(s.from, "t")))[0][0]
		if n := strings.Count(text, "\n  "+name+"."); got != s.want || n != len(s.conflicts) {
			t.Errorf("%s: %d conflicts and the rows %s, want %d and %s", name, n, got, len(s.conflicts), s.want)
		}
		for _, conflict := range s.conflicts {
			if !strings.Contains(text, "\n  "+name+"."+conflict) {
				t.Errorf("%s: no conflict %q", name, conflict)
			}
		}
	}
	t.Log(text)
}

func sortedRows(from string) string {
	return `select coalesce(string_agg(x::text, ' ' order by x::text collate "C"), '') from (select * from ` + from + ") x"
}

func numbered(format string, n int) (text string) {
	for i := range n {
		text += fmt.Sprintf(format, i)
	}
	return text
}

const (
	threeRows   = "create table t (id int primary key, v int); insert into t values (1, 10), (2, 20), (3, null);"
	partitioned = `create table t (id int primary key, v int) partition by list (id); create table t1 partition of t for values in (1);
		create table t2 partition of t for values in (2); insert into t values (1, 10), (2, 20)`
	children = "create table c (id int primary key, up int references t); insert into c select id, id from t"
	misfit   = ": the old row does not fit: "
	inTheWay = ": another row is in the way"
	adopted  = ": another row has taken the key"
)

func TestNetChangesUnderLaterWork(t *testing.T) {
	undoScenarios(t, map[string]scenario{
		"net": {
			setup: threeRows, accident: "update t set v = 0; insert into t values (4)", second: "update t set v = 1; delete from t where id > 2",
			later: "update t set v = 1 where id = 1", want: "(1,1) (2,20) (3,)", conflicts: []string{"t id=1: a later"},
		},
		"one_key": {
			setup: threeRows + "alter table t add unique (v)", accident: "delete from t", between: "insert into t values (4, 10)", second: "delete from t",
			want: "(2,20) (3,)", conflicts: []string{"t id=1: another row of the undo", "t id=4: another row of the undo"},
		},
		"new_column": {
			setup: threeRows, accident: "alter table t add w int", between: "update t set w = id", second: "update t set w = 0; delete from t where id = 1",
			want: "(1,10,1) (2,20,2) (3,,3)",
		},
		"strangers": { // the stranger's row of c equals the old one
			setup: threeRows + `create table c (id int primary key references t); create table g (id int primary key references c);
				insert into c select id from t; insert into g table c`,
			accident: "truncate t cascade", later: "insert into t values (1, 99), (2, 20); insert into c values (1)",
			from: "g", want: "(2) (3)", conflicts: []string{"t id=1: another row is in the way", "c id=1" + adopted, "g id=1" + adopted},
		},
		"later_strangers": { // the parents are replaced, rekeyed, updated, and inserted again unchanged
			setup: threeRows + "insert into t values (4, 40);" + children, accident: "delete from c where id <> 2; update c set up = null",
			later: "delete from t where id in (1, 4); update t set id = 9 where id = 2; update t set v = 0; insert into t values (1, 99), (2, 99), (4, 40)",
			from:  "c", want: "(2,) (3,3) (4,4)", conflicts: []string{"c id=1" + adopted, "c id=2" + adopted},
		},
		"seeded": {
			setup: threeRows + children, accident: "truncate t, c; insert into t values (1, 91), (2, 92), (3, 93)", later: "update t set v = 99 where id = 1",
			from: "c", want: "(2,2) (3,3)", conflicts: []string{"t id=1: a later", "t id=1" + inTheWay, "c id=1" + adopted},
		},
		"seeded_later": {
			setup: partitioned + ";" + children, accident: "truncate t, c", second: "insert into t values (1, 91), (2, 92)",
			later: "update t set v = 99 where id = 1", from: "c", want: "(2,2)", conflicts: []string{"t id=1: a later", "t id=1" + inTheWay, "c id=1" + adopted},
		},
		"reloaded": {
			setup: partitioned + ";" + children, accident: "delete from c", later: "truncate t cascade; insert into t values (1, 99), (2, 20)",
			from: "c", want: "(2,2)", conflicts: []string{"c id=1" + adopted},
		},
		"newer_parent": {
			setup: `create table t (v int, a text default 'it''s \', b uuid default md5('')::uuid, d timestamptz default '2020-01-01', unique (a, b, d));
				create table c (like t, primary key (v), foreign key (a, b, d) references t (a, b, d))`,
			between: "insert into t values (1); insert into c table t", second: "delete from c", later: "delete from t; insert into t values (2)",
			from: "c", conflicts: []string{"c v=1" + adopted},
		},
		"rebuilt_parent": {
			setup: threeRows + children, accident: "delete from c", between: "update t set v = 0", later: "alter table t alter id type bigint",
			from: "c", want: "(1,1) (2,2) (3,3)",
		},
		"unconstrained": {
			setup: threeRows + children, accident: "truncate t, c", later: "alter table c drop constraint c_up_fkey; insert into t values (1, 99)",
			from: "c", want: "(2,2) (3,3)", conflicts: []string{"t id=1: another row is in the way", "c id=1" + adopted},
		},
		"new_default": {
			setup: threeRows, accident: "alter table t add w int default 7", between: "update t set w = id where id < 3", second: "delete from t",
			later: "cluster t using t_pkey; insert into t values (2, 20)", want: "(1,10,1) (2,20,7) (3,,7)", conflicts: []string{"t id=2: another row is in the way"},
		},
		"replaced": {
			setup: threeRows, accident: "delete from t", want: "(1,10.0,7) (2,20.0,7) (3,,7)",
			later: "alter table t drop v, add v numeric(5, 1) default 0, add w int not null default 7; alter table t alter w drop default",
		},
		"narrower": {
			setup: threeRows + "update t set v = 5 where id = 1; insert into t values (4, 4), (5, 6)", accident: "delete from t where id < 4",
			later: "alter table t alter v type varchar(1)",
			want:  "(1,5) (3,) (4,4) (5,6)", conflicts: []string{"t id=2" + misfit},
		},
		"wider": {setup: threeRows, accident: "update t set v = id", later: "alter table t alter v type bigint", want: "(1,10) (2,20) (3,)"},
		"expired": {
			setup: partitioned, accident: "delete from t", later: "drop table t1; create table t3 partition of t default",
			want: "(2,20)", conflicts: []string{"t id=1" + misfit + "partition"},
		},
		"wide": {
			setup:    "create table t (id int primary key, s text default '\"\\'" + numbered(", f%d float8 default pi()", 900) + "); insert into t values (1), (2)",
			accident: "update t set s = null" + numbered(", f%d = exp(1)", 900) + "; delete from t where id = 2; insert into t values (3)",
			from:     `(select id, s = '"\', f899 = pi() from t) t`, want: "(1,t,t) (2,t,t)",
		},
	})
}

func TestMigrations_Slow(t *testing.T) {
	const all = "(1,10) (2,20) (3,)"
	undoScenarios(t, map[string]scenario{
		"added": {
			setup: threeRows, accident: "alter table t rename v to w; alter table t add n int; update t set w = 0, n = id; create table u as select id from t",
			from: "t join u using (id)", want: "(1,10,1) (2,20,2) (3,,3)",
		},
		"keyless": {
			setup: "create table t as select generate_series(1, 2) v", accident: "alter table t add n int; update t set n = v, v = 0 where v = 2; update t set n = v, v = 0 where v = 1",
			want: "(1,1) (2,2)",
		},
		"constrained": {
			setup: threeRows, accident: "update t set v = 0; alter table t alter v set not null, add check (v < 15)",
			want: "(1,10) (2,0) (3,0)", conflicts: []string{"t id=2" + misfit + "it violates", "t id=3" + misfit + `column "v" is NOT NULL`},
		},
		"deduplicated": {
			setup: threeRows + "insert into t values (4, 10)", accident: "delete from t where id > 1; alter table t add unique (v)",
			want: all, conflicts: []string{"t id=4: another row is in the way"},
		},
		"lossy": {
			setup:    "create table t (id int primary key, v numeric(3, 1)); insert into t values (1, 1), (2, 2.4)",
			accident: "alter table t alter v type int", want: "(1,1.0) (2,2.4)",
		},
		"readded": {
			setup: threeRows + "alter table t add w int; insert into t values (4, 40)", accident: "alter table t drop v, add v bigint default 0",
			later: "update t set w = 1; update t set v = 5 where id = 2; delete from t where id = 4; insert into t values (4)",
			want:  "(1,1,10) (2,1,5) (3,1,) (4,,0)", conflicts: []string{"t id=2: a later transaction overwrote v"},
		},
		"dropped": {
			setup: threeRows + "alter table t add w int default 1", accident: "update t set w = 0; alter table t drop v", later: "update t set w = 2 where id = 1",
			want: "(1,2,10) (2,1,20) (3,1,)", conflicts: []string{"t id=1: a later transaction overwrote w"},
		},
		"restated": {
			setup:    "create table t (id int primary key, a int, b int, updated_at timestamptz); insert into t values (1, 1, 1, '2026-01-01')",
			accident: "update t set a = 0, b = 0, updated_at = now()", later: "update t set b = 5, updated_at = now()",
			from: "(select id, a, b from t) t", want: "(1,0,5)", conflicts: []string{"t id=1: a later transaction overwrote b, updated_at"},
		},
		"rewritten": {setup: threeRows, accident: "alter table t drop v, add v int default 0", later: "cluster t using t_pkey", want: all},
		"late_foreign_key": { // one to a partitioned table is restored after the rows
			setup: partitioned + ";" + children, accident: "alter table c drop constraint c_up_fkey; truncate t, c", later: "insert into t values (1, 99)",
			from: "c", want: "(2,2)", conflicts: []string{"t id=1: another row is in the way", "c id=1" + adopted},
		},
		"dropped_key": {setup: threeRows, accident: "alter table t drop id", want: "(,3) (10,1) (20,2)"},
		"recreated": {
			setup: threeRows, accident: "drop table t", later: "create table t (v bigint, id int); insert into t values (10, 1)", want: "(,3) (10,1) (20,2)",
		},
		"leaf": {setup: partitioned, accident: "drop table t1; update t set v = 0", want: "(1,10) (2,20)"},
		"types": {
			setup: `create type e as enum ('a'); create type p as (e e); create table t (e e primary key, p p) partition by hash (e);
				create table t0 partition of t for values with (modulus 1, remainder 0); insert into t values ('a', '(a)')`,
			accident: "drop table t; drop type p, e", want: `(a,"(a)")`,
		},
		"refreshed": {setup: threeRows + "create materialized view m as table t", accident: "delete from t; refresh materialized view m", from: "m", want: all},
	})
}

func TestSelectedRows(t *testing.T) {
	r := recording.New(t, `create table tenant (id int primary key, name text, lead int); create table label (id int primary key);
		create table task (id int primary key, tenant int references tenant, up int references task, label int references label);
		create table pin (id int primary key, task int references task on delete set null);
		insert into tenant values (1, 'a', 1), (2, 'b', 3); insert into label values (1), (2);
		insert into task values (1, 1, null, null), (2, null, 1, 1), (3, 2, null, 1); insert into pin values (1, 2), (2, 3);
		alter table tenant add foreign key (lead) references task`)
	accident := r.Commit("with t as (delete from tenant) delete from task; delete from label")
	r.Commit("insert into tenant values (2, 'stranger')")
	for _, c := range []struct {
		table string
		undoOptions
		want string
	}{
		{"tenant", undoOptions{Where: "name = 'a'", Related: true}, "(4 rows in all)"},
		{"task", undoOptions{}, "public.task id=3" + adopted},
	} {
		c.Tables = []pgcatalog.RelName{{Database: recording.Database, Relation: c.table}}
		_, text := applyUndo(t, r, c.undoOptions, accident.XID)
		got := r.Primary.MustSQL(t, recording.Database, sortedRows("task join pin on task = task.id"))[0][0]
		if !strings.Contains(text, c.want) || got != "(2,,1,1,1,2)" {
			t.Errorf("%s: got the rows %s, and\n%s", c.table, got, text)
		}
	}
}

func TestSuccessorLacksNewColumn_Slow(t *testing.T) {
	r := recording.New(t, threeRows)
	first, _, second := r.Commit("alter table t add w int"), r.Commit("update t set w = id"), r.Commit("delete from t")
	r.Commit("drop table t; create table t (id int, v int)")
	if _, text := tryUndo(t, r, undoOptions{}, first.XID, second.XID); !strings.Contains(text, "has no column w") {
		t.Errorf("got %s", text)
	}
}

// One tenant returns into restored tables, then the other, and then nothing is left.
func TestRelatedObjects_Slow(t *testing.T) {
	r := recording.New(t, partitioned+";"+children+"; create table g (id int references c); insert into g values (1), (2)")
	accident := r.Commit("drop table t, g cascade; delete from c")
	one := undoOptions{Tables: []pgcatalog.RelName{{Relation: "t"}}, Where: "id = 1", Related: true}
	for i, want := range []string{"(1,10,1)", "(1,10,1) (2,20,2)", "(1,10,1) (2,20,2)"} {
		report, text := applyUndo(t, r, [3]undoOptions{one}[i], accident.XID)
		got := r.Primary.MustSQL(t, recording.Database, sortedRows("t full join c using (id) full join g using (id)"))[0][0]
		if got != want || report.Rows()+report.AlreadyUndone != min(3+3*int64(i), 6) || (i == 2 && text != "") {
			t.Errorf("undo %d: got the rows %s, and\n%s", i, got, text)
		}
	}
}
