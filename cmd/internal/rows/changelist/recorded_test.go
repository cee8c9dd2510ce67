package changelist_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/cmd/internal/rows/changelist"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/undo"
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

	// A transaction determines the database of a name.
	r.Primary.MustSQL(t, "template1", "create table twice ()", "create table elsewhere ()")
	source := &rowchange.Source{Pages: r.Pages}
	for _, sql := range []string{"create table twice ()", "insert into twice default values", "drop table twice"} {
		set, err := source.Select(t.Context(), rowchange.Selection{XIDs: []uint32{r.Commit(sql).XID}})
		if err != nil {
			t.Fatal(err)
		}
		names := undo.Qualify(t.Context(), source, set, []pgcatalog.RelName{{Relation: "twice"}, {Relation: "elsewhere"}})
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
		command, text string // the end of the suggestion, in which "!" stands for the accident's xids
	}{
		{[]string{"!alter table users drop phone, add phone text, alter n type bigint"}, "undo --xid !", "(retype column n, drop column phone, add column phone)"},
		{[]string{"!alter table b drop constraint b_id_fkey", "!drop table b", "insert into queue values (0)", "!drop table a", "!delete from django_migrations", "create table a ()"},
			"undo --xid !", "drop table public.a, table public.b"},
		{[]string{mass, "!drop function f", "!drop type e"}, "undo --xid !", "function public.f"},
		{[]string{"!drop view v", "!truncate d"}, "undo --xid !",
			"view public.v; truncate table postgres.public.d, in 2 transactions\n  $0  drop view postgres.public.v\n  $1  truncate"},
		{[]string{mass, mass, "!" + mass}, "undo --xid !", "within a minute of it: --xid $1, --xid $0"},
		{[]string{"!" + mass, "create table scratch ()", "drop table scratch", "create schema s", "drop schema s"}, "undo --xid !", "600 updated"},
		{[]string{"drop table c", fmt.Sprintf(mark, "whole $0"), "!truncate d", "!truncate queue"}, "undo --xid !", "(undone by transaction $1)"},
		{[]string{mass, mass + ";" + fmt.Sprintf(mark, "whole $0")}, "", "(undo of transaction $0)"},
		{[]string{"!" + mass, mass + ";" + fmt.Sprintf(mark, "part $0")}, "undo --xid !", "(partly undone by transaction $1)"},
		{slices.Repeat([]string{"!" + mass}, 10), "undo --xid !", "6000 updated, in 10 transactions"},
		{[]string{"!drop table u, d"}, "undo --xid ! --skip-conflicts", "unlogged"},
		{[]string{loop("insert into queue values (i); commit; delete from queue")}, "", ""},
		{[]string{loop("update users set n = i where id = 1")}, "", ""},
		{[]string{loop("delete from users where id = i; commit; update users set n = i where id = 600")},
			"--touching postgres.public.users --kind delete", "accident: 200 transactions"},
		{[]string{loop("delete from users where id = 200 + i; update users set n = 0 where i = 50 and id > 500")}, "--kind delete", "accident: 200 transactions"},
		{[]string{loop("delete from users where id = 400 + i")}, "--kind delete", "\nnote: this also selects"},
	} {
		span := rowout.Span{Branch: end.Branch, From: end.LSN, FromTime: time.Now()}
		var accident, xids []string
		for n, sql := range c.statements {
			if strings.HasPrefix(sql, "do ") {
				r.Primary.MustSQL(t, recording.Database, sql)
				sql = "select pg_logical_emit_message(true, 'flush', '')"
			}
			commit := r.Commit(strings.NewReplacer(xids...).Replace(strings.TrimPrefix(sql, "!")))
			if end, xids = commit.Position, append(xids, fmt.Sprint("$", n), fmt.Sprint(commit.XID)); sql[0] == '!' {
				accident = append(accident, fmt.Sprint(commit.XID))
			}
		}
		span.To, span.ToTime = end.LSN, time.Now()
		list, err := changelist.Notable(t.Context(), r.Pages, span, changelist.MinRows, func(int, int) {})
		if err != nil {
			t.Fatal(err)
		}
		for i := range list.Transactions { // a slow machine must not split a burst
			list.Transactions[i].Time = span.ToTime
		}
		var out strings.Builder
		advisor := changelist.Advisor{Source: &rowchange.Source{Pages: r.Pages}, Now: end}
		if err := errors.Join(advisor.Annotate(t.Context(), list, false), list.Print(&out, "")); err != nil {
			t.Fatal(c.statements, err)
		}
		expand := strings.NewReplacer(append(xids, "!", strings.Join(accident, ","))...).Replace
		if text := out.String(); !strings.HasSuffix(text, expand(c.command)+"\n") || !strings.Contains(text, expand(c.text)) ||
			c.command == "" && len(list.Next) > 0 || strings.Contains(text, "from postgres.public.posts") {
			t.Errorf("after %q, want %q and %q in\n%s", c.statements, expand(c.text), expand(c.command), text)
		}
	}

	commit := r.Commit(`select pg_logical_emit_message(true, 'who', 'alice'), pg_logical_emit_message(true, 'raw', '\x00ff1b'::bytea)`)
	messages, _, err := changelist.Messages(t.Context(), r.Pages, commit.Position)
	if !slices.Equal(messages, []changelist.Message{{Prefix: "who", Content: "alice"}, {Prefix: "raw", Content: `\x00ff1b`, Binary: true}}) {
		t.Errorf("the messages are %+v, %v", messages, err)
	}
}
