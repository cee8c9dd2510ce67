package undo_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

const reseed = "delete from c; delete from t; insert into t values (1, 91), (2, 92)"

func TestReusedKeys_Slow(t *testing.T) {
	respelled := func(typ, old, next string) scenario {
		return scenario{
			setup: fmt.Sprintf(`create extension if not exists citext schema public; create table t (id %s primary key, v int);
				create table c (id int primary key, up %[1]s references t); insert into t values ('%s', 1), ('2', 2); insert into c select v, id from t`, typ, old),
			accident: "delete from c", later: "delete from t where v = 1; update t set v = 0; insert into t values ('" + next + "', 9)",
			from: "c", want: "(2,2)", conflicts: []string{"c id=1" + adopted},
		}
	}
	repartitioned := func(later string) scenario {
		return scenario{
			setup: `create table t (id int primary key, v int) partition by list (id); create table t0 partition of t default;
				insert into t values (1, 10), (2, 20);` + children,
			accident: "delete from c", later: later + "; create table t1 partition of t for values in (1, 2); insert into t values (1, 99), (2, 20)",
			from: "c", want: "(2,2)", conflicts: []string{"c id=1" + adopted},
		}
	}
	reattached := func(bound, key, want string) scenario {
		return scenario{
			setup: partitioned + "; create table t0 partition of t default; insert into t values (3);" + children, accident: "delete from c",
			later: fmt.Sprintf(`delete from t where id = %s; alter table t detach partition t1;
				alter table t attach partition t1 for values in (%s); insert into t values (%[1]s, 99)`, key, bound),
			from: "c", want: want, conflicts: []string{"c id=" + key + adopted},
		}
	}
	undoScenarios(t, map[string]scenario{
		"narrowed": reattached("5", "1", "(2,2) (3,3)"), "widened": reattached("1, 3", "3", "(1,1) (2,2)"),
		"split": repartitioned("delete from t; alter table t rename id to key"), "detached": repartitioned("alter table t detach partition t0"),
		"expired": repartitioned("alter table t detach partition t0; drop table t0"),
		"renumbered": {
			setup: threeRows + children, accident: "delete from c where id < 3; delete from t where id = 1",
			later: "alter table c drop constraint c_up_fkey, alter up type int using up + 10; alter table t alter id type int using id + 10",
			want:  "(12,20) (13,)", conflicts: []string{"t id=1" + misfit, "c id=1: ", "c id=2: "},
		},
		"new_table": {
			setup: threeRows + children, accident: reseed + "; create table d (up int references t); insert into d values (1)",
			want: "(1,91) (2,20) (3,)", conflicts: []string{"t id=1: a newer row", "t id=1" + inTheWay, "c id=1" + adopted},
		},
		"citext": respelled("public.citext", "Bob", "bob"), "scale": respelled("numeric", "1.0", "1.00"),
		"reinserted": {
			setup: threeRows + children, accident: "delete from c; delete from t", second: reseed, later: "update t set v = 99 where id = 1",
			from: "c", want: "(2,2) (3,3)", conflicts: []string{"t id=1: a later", "t id=1" + inTheWay, "c id=1" + adopted},
		},
		"newer_child": {
			setup: threeRows + children, accident: reseed, between: "insert into c values (7, 1)",
			want: "(1,91) (2,20) (3,)", conflicts: []string{"t id=1: a newer row", "t id=1" + inTheWay, "c id=1" + adopted},
		},
		"lost_newer_child": {
			setup: threeRows + children, accident: reseed, between: "insert into c values (7, 1)", second: "delete from c",
			from: "c", want: "(1,1) (2,2) (3,3)", conflicts: []string{"c id=7" + adopted},
		},
		"older_child": {
			setup:    threeRows + children,
			accident: "with d as (delete from t returning id) insert into t select id, 0 from d", want: "(1,10) (2,20) (3,)",
		},
		"own_key": {
			setup: threeRows + `create table c (id int primary key, up int) partition by list (id); create table c2 partition of c default;
				create table c1 partition of c (foreign key (up) references t) for values in (1); insert into c values (1, 1), (2, 1)`,
			accident: "delete from c", later: "delete from t; insert into t values (1, 99)", from: "c", want: "(2,1)", conflicts: []string{"c id=1" + adopted},
		},
		"returning_stranger": {
			setup: threeRows + children, accident: "delete from c", between: "delete from t where id = 1; insert into t values (1, 99)", second: "delete from t",
			from: "c", want: "(2,2) (3,3)", conflicts: []string{"c id=1" + adopted},
		},
		"canceled_parent": {
			setup: threeRows + children, accident: "insert into t values (4)", between: "insert into c values (4, 4)", second: "delete from c; delete from t",
			later: "insert into t values (4, 99)", from: "c", want: "(1,1) (2,2) (3,3)", conflicts: []string{"c id=4" + adopted},
		},
		"survivors": {
			setup: threeRows + children + "; create table d (up int references t); insert into d values (2)", accident: "drop table t cascade",
			later: "create table t (id int primary key, v int); insert into t values (1, 99)", conflicts: []string{"t id=1: another row is in the way"},
			from: "(select conname from pg_constraint where confrelid = 't'::regclass) k", want: "(d_up_fkey)",
		},
		"unchained": {
			setup: threeRows + children, accident: "alter table c drop constraint c_up_fkey", later: "delete from t where id = 1; insert into t values (1, 99)",
			from: "(select conname from pg_constraint where confrelid = 't'::regclass) k",
		},
	})
}

func TestReplacedParents_Slow(t *testing.T) {
	r := recording.New(t, threeRows+children)
	expect := func(o undoOptions, want string, xids ...pg.TransactionID) {
		if _, text := applyUndo(t, r, o, xids...); !strings.Contains(text, want+adopted) {
			t.Errorf("no conflict of %s in\n%s", want, text)
		}
	}
	first, _ := r.Commit("delete from c where id = 3"), r.Commit("insert into t values (4); insert into c values (4, 4)")
	second, _ := r.Commit("delete from c where id = 4"), r.Commit("delete from t where id = 4; insert into t values (4, 99)")
	expect(undoOptions{}, "c id=4", first.XID, second.XID, r.Commit("delete from c where id = 2").XID)

	seeded, _ := r.Commit(reseed), r.Commit("update t set v = v + 1")
	expect(undoOptions{Tables: []pgcatalog.RelName{{Relation: "c"}}}, "c id=1", seeded.XID)
	expect(undoOptions{Merge: true}, "c id=1", seeded.XID)
}

func TestUnselectedChildren_Slow(t *testing.T) {
	r := recording.New(t, threeRows+children)
	accident := r.Commit(reseed + "; insert into c values (7, 1)")
	r.Commit("alter table t rename to old; create table t (like old)")
	tables := []pgcatalog.RelName{{Relation: "t"}, {Relation: "c"}}
	for _, o := range []undoOptions{{Tables: tables[:1]}, {Tables: tables, Where: "id in (1, 2)"}} {
		_, text := applyUndo(t, r, o, accident.XID)
		if !strings.Contains(text, "old id=1: a newer row") || strings.Contains(text, "id=2") || !strings.Contains(text, "renamed to public.old") {
			t.Errorf("%+v: got\n%s", o, text)
		}
	}
}

func TestParentWrittenAfterPlan_Slow(t *testing.T) {
	r := recording.New(t, threeRows+children)
	expect := func(err error, text string) {
		t.Helper()
		if (err == nil) != (text == "") || !strings.Contains(fmt.Sprint(err), text) {
			t.Fatalf("got the error %v, want %q", err, text)
		}
	}
	writer, err := pgconn.Connect(t.Context(), r.Primary.URI(recording.Database))
	expect(err, "")
	defer writer.Close(t.Context())
	const replace = "delete from t where id = 1; insert into t values (1, 99, random())"
	const manyXIDs = `create temp table x (); do 'begin for i in 1..270000 loop
		begin insert into x default values; raise no_data_found; exception when others then end; end loop; end'`
	r.Commit("alter table t add w float")
	for _, c := range []struct{ before, accident, after, later, script, apply string }{
		{"", "", "", "update t set v = 0 where id = 2", "", ""},
		{"", "", "", "update t set v = 0", "may be another row", ""},
		{"", "update t set v = 99", "", replace, "may be another row", adopted},
		{"alter table t add g int generated always as (id) stored", "alter table t drop g", "", replace, "may be another row", adopted},
		{"create domain d int check (value > 0); alter table t add x d", "alter table t drop x", "", replace, "may be another row", adopted},
		{manyXIDs, "", "", replace, "may be another row", adopted},
		{"", "", "alter table c drop constraint c_up_fkey", replace, "may be another row", adopted},
	} {
		expect(writer.Exec(t.Context(), "begin; select txid_current()").Close(), "")
		r.Commit("delete from c; insert into c values (1, 1);" + c.before)
		ctx, source, accident := t.Context(), &rowchange.Source{Pages: r.Pages, Clone: r.Clone}, r.Commit("delete from c;"+c.accident)
		r.Commit(c.after)
		set, err := source.Select(ctx, rowchange.Selection{XIDs: []pg.TransactionID{accident.XID}})
		expect(err, "")
		outline, err := plan.NewOutline(ctx, source, accident.Position, set)
		expect(err, "")
		plan, err := readPlan(ctx, outline, undoOptions{Wait: time.Minute, Merge: true, Limit: -1})
		expect(err, "")
		defer plan.Close()
		conn, err := pgconn.Connect(ctx, r.Primary.URI(recording.Database))
		expect(err, "")
		defer conn.Close(ctx)
		program, err := plan.Prepare(ctx, conn)
		expect(err, "")
		var script strings.Builder
		expect(program.WriteScript(&script), "")
		expect(writer.Exec(ctx, c.later+"; commit").Close(), "")
		_, err = r.Primary.Psql(ctx, recording.Database, script.String(), nil)
		expect(err, c.script)
		report, err := program.Apply(ctx, conn)
		expect(err, "")
		defer report.Close()
		var text strings.Builder
		expect(report.Print(&text), "")
		if report.Blocked() != (c.apply != "") || !strings.Contains(text.String(), c.apply) {
			t.Errorf("%+v: got\n%s", c, &text)
		}
	}
}
