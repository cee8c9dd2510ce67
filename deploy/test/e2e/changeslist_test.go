package e2e

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi"
)

// listedChanges returns a line for each transaction that "everpage changes" lists.
func listedChanges(t *testing.T, n *nodetest.Node, args ...string) (lines []string) {
	t.Helper()
	var list struct {
		Transactions []struct {
			Partial bool
			Events  []struct{ Kind, Database, Table string }
			Tables  []struct {
				Table                      string
				Inserted, Updated, Deleted int
			}
		}
	}
	noError(t, n.JSON(t.Context(), &list, append([]string{"changes"}, args...)...))
	for _, x := range list.Transactions {
		var parts []string
		for _, e := range x.Events {
			if e.Table == "" {
				e.Table = "database " + e.Database
			}
			parts = append(parts, e.Kind+" "+e.Table)
		}
		for _, c := range x.Tables {
			parts = append(parts, fmt.Sprintf("%s +%d ~%d -%d", c.Table, c.Inserted, c.Updated, c.Deleted))
		}
		if x.Partial {
			parts = append(parts, "partial")
		}
		lines = append(lines, strings.ReplaceAll(strings.Join(parts, "; "), "public.", ""))
	}
	return lines
}

func TestChangesListsWhatStandsOut(t *testing.T) {
	t.Parallel()
	for _, major := range []int{14, 19} { // pg_class has another layout from 18 on
		t.Run(fmt.Sprint(major), func(t *testing.T) {
			t.Parallel()
			testChangesList(t, pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings()}))
		})
	}
}

func testChangesList(t *testing.T, s *pgtest.Server) {
	n := newNode(t, "--memtable-size", "1MB")
	attach(t, n, s)
	session, err := s.Conn(t.Context(), "postgres")
	noError(t, err)
	defer session.Close(t.Context())
	var want []string
	run := func(listed string, statements ...string) {
		t.Helper()
		for _, sql := range statements {
			if _, err := session.Exec(t.Context(), sql); err != nil {
				t.Fatalf("%s: %v", sql, err)
			}
		}
		if listed != "" {
			want = append(want, listed)
		}
	}

	run("create orders", "create table orders (id int primary key, n int, doc text)")
	run("orders +1000 ~0 -0", "insert into orders select g, 0 from generate_series(1, 1000) g")
	run("", "update orders set n = 1 where id < 100", "analyze", "vacuum", "begin", "delete from orders", "rollback")
	run("", "update orders set doc = (select string_agg(md5(g::text), '') from generate_series(1, 20000) g) where id = 1")
	run("", "create temp table scratch (id serial primary key, doc text)", "create index on scratch (doc)", "truncate scratch", "drop table scratch")
	before := caughtUp(t, n, s)
	run("", "create temp table scratch on commit drop as table orders", "analyze orders", "checkpoint")
	run("", "create temp table scratch (id int primary key, doc text)", "create index on scratch (doc)", "alter table scratch add n int")
	run("", "truncate scratch", "analyze scratch", "drop table scratch")
	notes, err := newClient(t, n).Notable(t.Context(), pageapi.Position{LSN: caughtUp(t, n, s)}, before, 0)
	if err != nil || len(notes.Transactions) > 0 {
		t.Errorf("temporary tables and ANALYZE have the notes %+v (%v)", notes, err)
	}

	// The node stops twice within a transaction: once cleanly, so that it does not read the WAL again, and once not.
	run("", "begin", "update orders set n = 2", "savepoint a", "delete from orders where id > 500", "savepoint b", "delete from orders")
	s.MustSQL(t, "postgres", "select pg_current_xact_id()") // its commit flushes the WAL
	caughtUp(t, n, s)
	noError(t, n.Stop())
	run("", "rollback to b", "insert into orders select g from generate_series(2001, 42000) g")
	s.MustSQL(t, "postgres", "checkpoint")
	noError(t, n.StartAgain(t.Context()))
	caughtUp(t, n, s)
	n.Kill9()
	run("orders +40000 ~1000 -500", "commit")
	noError(t, n.StartAgain(t.Context()))

	run("orders +0 ~0 -40000", "begin", "delete from orders where id > 2000", "prepare transaction 'p'", "checkpoint", "commit prepared 'p'")
	run("rewrite orders", "vacuum full orders")
	run("rewrite orders", "alter table orders alter n type bigint")
	run("alter orders; create orders_n_idx", "create index on orders (n)")
	run(`alter "Old orders"`, `alter table orders rename to "Old orders"`)
	run(`truncate "Old orders"; "Old orders" +1 ~0 -0`, "begin", `truncate "Old orders"`, `insert into "Old orders" values (1)`, "commit")
	run("ddl pg_catalog.pg_namespace", "create schema sales")
	run("create sales.a", "create table sales.a (id int)")
	run("alter sales.b", "alter table sales.a rename to b")
	run("ddl pg_catalog.pg_namespace", "alter schema sales rename to billing")
	run("create p", "create table p (id int) partition by list (id)")
	run("alter p; create p1", "create table p1 partition of p default")
	run("rewrite pg_catalog.pg_class", "vacuum full pg_class")
	run("create q", "begin", "savepoint a", "create table q (id int)", "release a", "commit")
	run("drop billing.b; drop p; drop p1; drop q; ddl pg_catalog.pg_namespace", "drop schema billing cascade; drop table p, q")
	run("create v", "create view v as select 1 as one")
	run("drop v", "drop view v")
	run("ddl pg_catalog.pg_proc", "create function one() returns int return 1")
	run(`drop "Old orders"`, `drop table "Old orders"`)
	run("create database shop", "create database shop")
	run("drop database shop", "drop database shop")
	caughtUp(t, n, s)

	if got := listedChanges(t, n); !slices.Equal(got, want) {
		t.Errorf("changes lists\n%s\n\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
	if got := listedChanges(t, n, "--limit", "2"); !slices.Equal(got, []string{"orders +0 ~0 -40000", "drop database shop"}) {
		t.Errorf("with --limit 2, changes lists %q", got)
	}
	text := n.Must(t, "changes", "--limit", "50")
	wantText(t, text, "postgres.public.orders: 40000 deleted", "orders (retype column n)", `drop table postgres.public."Old orders"`, "candidates")
	wantText(t, n.Must(t, "changes", "-o", "csv"), ",rows,postgres,public.orders,40000,1000,500\n")
	refused(t, n, 2, []string{"--from"}, "changes", "--xid", "1", "--from", "1h")
	for args, message := range map[string]string{
		"--from 1h": "require --touching", "--touching t": "require --from", "--from 1h --kind delete": "requires --touching",
		"--from 1h --kind remove": "invalid --kind", "--from 1h --touching t --matching=": "empty", "5 --related": "require --table",
		"5 --add-back n": "TABLE.COLUMN",
	} {
		refused(t, n, 2, []string{message}, strings.Fields("undo "+args)...)
	}
	refused(t, n, 3, []string{"no transaction"}, "undo", "--from", "now", "--kind", "drop")
	refused(t, n, 4, []string{"--from"}, "undo", "--from", "1 day ago", "--kind", "drop")
}
