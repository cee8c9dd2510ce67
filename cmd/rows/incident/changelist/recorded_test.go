package changelist_test

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/incident/changelist"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
)

// Large writes and DDL are listed under the names that their tables had then. Small and rolled-back writes are not.
func TestRecordedNotable(t *testing.T) {
	r := recording.New(t, "create table t as select generate_series(1, 500) id", "create schema s create table u ()")
	update := r.Commit("update t set id = -id")
	r.Commit("insert into t values (1); savepoint a; delete from t; rollback to a")
	drop := r.Commit("drop table t; drop schema s cascade")
	span := rowout.Span{Branch: drop.Branch, From: r.Start.LSN, To: drop.LSN}
	list, err := changelist.Notable(t.Context(), r.Pages, span, changelist.MinRows, func(int, int) {})
	if err != nil || list.Incomplete() != nil || len(list.Transactions) != 2 {
		t.Fatalf("the list is %+v, %v", list, err)
	}
	want := []rowout.Total{{Database: recording.Database, Table: "public.t", Updated: 500}}
	if first := list.Transactions[0]; first.XID != update.XID || !slices.Equal(first.Tables, want) {
		t.Errorf("transaction %d is listed as %+v", update.XID, first)
	}

	// A temporary table hides no other DDL.
	r.Commit("create type mood as enum ('ok'); create domain a int; create domain b int; create domain c int constraint k check (true)")
	for _, c := range []struct{ sql, catalog string }{
		{"create temp table x (id serial primary key); drop type mood", "pg_type"},
		{"create temp table y (id serial primary key); drop domain a", "pg_type"},
		{"create temp table z (id serial primary key, doc text) on commit drop; drop domain b", "pg_type"},
		{"create temp table v (); alter domain c set default 1", "pg_type"},
		{"create temp table w (); alter domain c drop constraint k", "pg_constraint"},
	} {
		start := r.Commit("select pg_logical_emit_message(true, 'flush', '')")
		span = rowout.Span{Branch: drop.Branch, From: start.LSN, To: r.Commit(c.sql).LSN}
		list, err = changelist.Notable(t.Context(), r.Pages, span, changelist.MinRows, func(int, int) {})
		if err != nil || len(list.Transactions) != 1 || !strings.Contains(fmt.Sprint(list.Transactions[0].Events), c.catalog) {
			t.Errorf("%s: the list is %+v, %v", c.sql, list, err)
		}
	}

	// A transaction determines the database of a name.
	r.Primary.MustSQL(t, "template1", "create table twice ()", "create table elsewhere ()")
	source := &rowchange.Source{Pages: r.Pages}
	for _, sql := range []string{"create table twice ()", "insert into twice default values", "drop table twice"} {
		set, err := source.Select(t.Context(), rowchange.Selection{XIDs: []uint32{r.Commit(sql).XID}})
		if err != nil {
			t.Fatal(err)
		}
		names := plan.Qualify(t.Context(), source, set, []pgcatalog.RelName{{Relation: "twice"}, {Relation: "elsewhere"}})
		if names[0].Database != recording.Database || names[1].Database != "" {
			t.Errorf("%s: the names are %#v", sql, names)
		}
	}
}

// Each case is a span of its own. Statements that begin with "!" are the accident; "$N" is the xid of statement N.
func TestRecordedIncidents(t *testing.T) {
	r := recording.New(t, `create table users (id int primary key, n int, phone varchar(20)); insert into users select generate_series(1, 600);
		create table posts (id int references users on delete cascade); insert into posts select id from users; create table queue (id int);
		create table a (id int primary key); create table b (id int references a); create table c (); create table d (); create unlogged table u ();
		create table django_migrations as select 1 id; create view v as select; create function f() returns int return 1; create type e as enum ()`)
	const mass, mark = "update users set n = 1", "select pg_logical_emit_message(true, 'everpage.undo', '%s')"
	loop := func(body string) string {
		return "do $$begin for i in 1..200 loop " + body + "; commit; end loop; end$$"
	}
	end := r.Start
	for _, c := range []struct {
		statements    []string
		command, text string // the end of the undo of the only candidate, in which "!" stands for its selection
	}{
		{[]string{"!alter table users drop phone, add phone text, alter n type bigint"}, "undo !", "(retype column n, drop column phone, add column phone)"},
		{[]string{
			"!alter table b drop constraint b_id_fkey", "!drop table b", "insert into queue values (0)", "!drop table a", "!delete from django_migrations",
			"!create table a ()", "create index on users (n)",
		}, "undo !", "drop table public.a; drop table public.b"},
		{[]string{"!create or replace function f() returns int return 2"}, "undo ! --revert-definitions", "alter function public.f (definition)"},
		{[]string{"grant select on users to public", "alter table a rename to renamed", "reindex table concurrently users"}, "", "(was table public.a)"},
		{[]string{"create table safety_copy as table users", "!" + mass, "!drop function f", "!drop type e"}, "", "function public.f"},
		{[]string{"!drop view v", "!truncate d"}, "undo !", "drop view public.v; truncate table postgres.public.d"},
		{[]string{"!alter table renamed enable row level security", "!drop table renamed"}, "undo !", "alter table public.renamed (row security)"},
		{[]string{"!" + mass, "create table scratch ()", "drop table scratch"}, "", "2 candidates"},
		{[]string{"drop table c", fmt.Sprintf(mark, "whole $0"), "!truncate d", "!truncate queue"}, "undo !", "(undone by transaction $1)"},
		{[]string{mass, mass + ";" + fmt.Sprintf(mark, "whole $0")}, "", "(undo of transaction $0)"},
		{[]string{"!" + mass, mass + ";" + fmt.Sprintf(mark, "part $0")}, "undo !", "(partly undone by transaction $1)"},
		{slices.Repeat([]string{"!" + mass, "update users set n = 2 where id = 1"}, 30), "undo !", "18000 updated"},
		{[]string{"!drop table u, d"}, "undo ! --skip-conflicts", "unlogged"},
		{[]string{loop("insert into queue values (i); commit; delete from queue")}, "", "too short to tell"},
		{[]string{loop("update users set n = i where id = 1")}, "", "everpage row history"},
		{[]string{loop("delete from users where id = i; commit; update users set n = i where id = 600")}, "undo !", "users: at least 200 deleted"},
		{[]string{loop("delete from users where id = 200 + i; update users set n = 0 where i = 50 and id > 500")}, "undo !", ": 200 transactions"},
	} {
		span := rowout.Span{Branch: end.Branch, From: end.LSN, FromTime: time.Now()}
		var xids []string
		var accident []uint32
		for n, sql := range c.statements {
			if strings.HasPrefix(sql, "do ") || strings.HasPrefix(sql, "reindex ") {
				r.Primary.MustSQL(t, recording.Database, sql)
				continue
			}
			// Waiting for the node here would let a slow machine split an episode.
			rows := r.Primary.MustSQL(t, recording.Database, strings.NewReplacer(xids...).Replace(strings.TrimPrefix(sql, "!"))+"; select txid_current()::text::xid")
			xid, err := strconv.ParseUint(rows[len(rows)-1][0], 10, 32)
			if err != nil {
				t.Fatal(err)
			}
			xids = append(xids, fmt.Sprint("$", n), fmt.Sprint(xid))
			if sql[0] == '!' {
				accident = append(accident, uint32(xid))
			}
		}
		end = r.Commit("select pg_logical_emit_message(true, 'flush', '')").Position
		span.To, span.ToTime = end.LSN, time.Now()
		list, err := changelist.Notable(t.Context(), r.Pages, span, changelist.MinRows, func(int, int) {})
		if err != nil {
			t.Fatal(err)
		}
		advisor := changelist.Advisor{Source: &rowchange.Source{Pages: r.Pages}, Now: end}
		if err := advisor.Annotate(t.Context(), list, changelist.Person); err != nil {
			t.Fatal(c.statements, err)
		}
		advisor.NameObjects(t.Context(), list)
		text := printed(t, list)
		if len(list.Incidents) == 1 {
			xids = append(xids, "!", list.Incidents[0].Selection.String())
		}
		var offered []uint32 // the members of the candidates that begin with a part of the accident
		for _, i := range list.Incidents {
			checkSelection(t, r, i)
			if slices.Contains(accident, i.XIDs()[0]) {
				offered = append(offered, i.XIDs()...)
			}
		}
		slices.Sort(offered)
		if !slices.Equal(offered, accident) {
			t.Errorf("after %q, the candidates have %v, and the accident is %v", c.statements, offered, accident)
		}
		expand := strings.NewReplacer(xids...).Replace
		if !strings.HasSuffix(text, expand(c.command)) || !strings.Contains(text, expand(c.text)) || (c.command == "" && strings.Contains(text, "everpage undo")) {
			t.Errorf("after %q, want %q and %q in\n%s", c.statements, expand(c.text), expand(c.command), text)
		}
	}

	commit := r.Commit(`select pg_logical_emit_message(true, 'who', 'alice'), pg_logical_emit_message(true, 'raw', '\x00ff1b'::bytea)`)
	messages, _, err := changelist.Messages(t.Context(), r.Pages, commit.Position)
	if !slices.Equal(messages, []changelist.Message{{Prefix: "who", Content: "alice"}, {Prefix: "raw", Content: `\x00ff1b`, Binary: true}}) {
		t.Errorf("the messages are %+v, %v", messages, err)
	}
}

// printed returns the words of the full output, and checks that the default one fits a screen.
func printed(t *testing.T, list *changelist.List) string {
	var full, screen strings.Builder
	err := list.Print(&full, "Transactions")
	list.FitScreen()
	if err := errors.Join(err, list.Print(&screen, "Transactions")); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(screen.String()), "\n")
	if len(lines) > 20 || slices.ContainsFunc(lines, func(line string) bool { return len(line) > 120 }) {
		t.Errorf("this exceeds a screen:\n%s", &screen)
	}
	return strings.Join(strings.Fields(full.String()), " ")
}

// checkSelection compares what an incident's command selects with its members.
func checkSelection(t *testing.T, r *recording.Recording, i *changelist.Incident) {
	selected := i.Selection.XIDs
	if i.Selection.Episode != "" {
		code, err := changelist.ParseCode(i.Selection.Episode)
		if err != nil {
			t.Fatal(err)
		}
		if selected, err = code.XIDs(t.Context(), r.Pages, r.Start.Branch); err != nil {
			t.Fatal(err)
		}
	}
	if !slices.Equal(selected, i.XIDs()) {
		t.Errorf("%s selects %v; the members are %v", i.Selection, selected, i.XIDs())
	}
}

// A code selects any subset of a history exactly, also after more work, and no part or misspelling of it selects anything.
func TestRecordedCodes(t *testing.T) {
	r := recording.New(t, "create table a (n int); create table b (n int)")
	random := randtest.New(t)
	statements := []string{"insert into a values (1)", "insert into b values (1)", "insert into a select generate_series(1, 100)", "truncate b"}
	var all []uint32
	for range 30 {
		all = append(all, r.Commit(statements[random.IntN(len(statements))]).XID)
	}
	source := &rowchange.Source{Pages: r.Pages}
	for range 10 {
		random.Shuffle(len(all), func(a, b int) { all[a], all[b] = all[b], all[a] })
		want := slices.Sorted(slices.Values(all[:5+random.IntN(26)]))
		set, err := source.Select(t.Context(), rowchange.Selection{XIDs: want})
		if err != nil {
			t.Fatal(err)
		}
		selection, err := changelist.SelectionOf(t.Context(), r.Pages, set, changelist.Exact)
		if err != nil {
			t.Fatal(err)
		}
		r.Commit("truncate a, b")
		code, err := changelist.ParseCode(strings.ToUpper(selection.Episode))
		if err != nil {
			t.Fatal(err)
		}
		if got, err := code.XIDs(t.Context(), r.Pages, set.Branch); !slices.Equal(got, want) {
			t.Errorf("%s selects %v (%v), want %v", code, got, err, want)
		}
		for n := range selection.Episode {
			for _, text := range []string{selection.Episode[:n], selection.Episode[:n] + "7" + selection.Episode[n+1:]} {
				wrong, err := changelist.ParseCode(text)
				if err == nil {
					_, err = wrong.XIDs(t.Context(), r.Pages, set.Branch)
				}
				if err == nil && text != selection.Episode {
					t.Errorf("%s passes for %s", text, code)
				}
			}
		}
	}
}
