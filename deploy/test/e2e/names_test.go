package e2e

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// foundName is what `rel find -o json` prints of one relation.
type foundName struct {
	Relation string
	Kind     string
	From, To *struct {
		What, Other string
		XID         pg.TransactionID
	}
	Last pg.LSN `json:"last_lsn"`
}

// String leaves out LSNs.
func (f foundName) String() string {
	text := f.Relation + " " + f.Kind
	if f.From != nil {
		text += strings.TrimRight(fmt.Sprintf(", %s by %d %s", f.From.What, f.From.XID, f.From.Other), " ")
	}
	if f.To != nil {
		text += strings.TrimRight(fmt.Sprintf(", %s by %d %s", f.To.What, f.To.XID, f.To.Other), " ")
	}
	return text
}

// `rel find` lists whatever had a name, though VACUUM and new files of pg_class took the rows away since. At the LSN that it tells, the relation is there under that name.
func TestRelFind_Slow(t *testing.T) {
	for _, major := range []pg.Major{pg.Majors()[0], 17, pg.Majors()[len(pg.Majors())-1]} {
		t.Run(fmt.Sprint(major), func(t *testing.T) { t.Parallel(); testRelFind(t, int(major)) })
	}
}

func testRelFind(t *testing.T, major int) {
	s, n := pgtest.New(t, pgtest.Config{Major: major, Settings: primarySettings(map[string]string{"autovacuum": "off"})}), newNode(t)
	// in runs statements as one transaction, and returns its number.
	in := func(db string, statements ...string) string {
		t.Helper()
		return s.MustSQL(t, db, slices.Concat([]string{"begin"}, statements, []string{"select txid_current()", "commit"})...)[0][0]
	}
	s.MustSQL(t, "postgres", "create table orders as select 1 i")
	attach(t, n, s)
	renamed := in("postgres", "alter table orders rename to orders_2025")
	created := in("postgres", "create table orders as select 2 i")
	s.MustSQL(t, "postgres", "vacuum pg_class", "alter table orders add v text", "analyze orders")
	dropped := in("postgres", "drop table orders")
	s.MustSQL(t, "postgres", "begin", "create table orders as select 3 i", "rollback", "begin", "create table orders as select 4 i", "drop table orders", "commit", "vacuum pg_class")
	viewed := in("postgres", "create view orders as select 5 i")
	unviewed := in("postgres", "drop view orders")
	s.MustSQL(t, "postgres", "create table kept as select 0 i", "vacuum full pg_class", "reindex table pg_class", "create schema sales", "drop table kept")
	parent := in("postgres", "select txid_current()", "savepoint a", "create table orders as select 6 i", "release a")
	moved := in("postgres", "alter table orders set schema sales")
	s.MustSQL(t, "postgres", "create database once")
	elsewhere := in("once", "create table orders as select 7 i")
	s.MustSQL(t, "postgres", "alter database once rename to gone")
	before, err := strconv.Atoi(s.MustSQL(t, "postgres", "select txid_current()")[0][0])
	noError(t, err)
	s.MustSQL(t, "postgres", "drop database gone", "vacuum full pg_database", "vacuum pg_class")
	caughtUp(t, n, s)

	want := []struct {
		text  string
		value byte // of its row; 0: it has no pages
	}{
		{"postgres.sales.orders table, renamed by " + moved + " postgres.public.orders", 6},
		{fmt.Sprintf("gone.public.orders table, created by %s, dropped by %d", elsewhere, before+1), 7},
		{"postgres.public.orders table, created by " + parent + ", renamed by " + moved + " postgres.sales.orders", 6},
		{"postgres.public.orders view, created by " + viewed + ", dropped by " + unviewed, 0},
		{"postgres.public.orders table, created by " + created + ", dropped by " + dropped, 2},
		{"postgres.public.orders table, renamed by " + renamed + " postgres.public.orders_2025", 1},
	}
	var found []foundName
	noError(t, n.JSON(t.Context(), &found, "rel", "find", "orders"))
	if len(found) != len(want) {
		t.Fatalf("%d relations were called orders, want %d: %v", len(found), len(want), found)
	}
	for i, f := range found {
		if f.String() != want[i].text {
			t.Errorf("%d: %s, want %s", i, f, want[i].text)
		}
		if want[i].value == 0 {
			continue
		}
		page := n.Must(t, "page", "get", f.Relation, "0", "--lsn", f.Last.String(), "--format", "raw")
		if got := page[pg.BlockSize-8]; got != want[i].value {
			t.Errorf("%s at %s has the row %d, want %d", f.Relation, f.Last, got, want[i].value)
		}
	}
	for name, count := range map[string]int{"sales.orders": 1, "public.orders": 5, "gone.public.orders": 1, "once.public.orders": 1, "orders_2025": 1} {
		var found []foundName
		if err := n.JSON(t.Context(), &found, "rel", "find", name); err != nil || len(found) != count {
			t.Errorf("%s: %v, %v, want %d", name, found, err, count)
		}
	}
	eventually(t, "the cluster has agreed on its list of chunks", func() (bool, string) { // which happens beside ingest
		text := n.Must(t, "chunk", "list")
		return strings.Contains(text, "postgres.sales.orders"), text
	})
	for _, args := range [][]string{{"rel", "list"}, {"rel", "size", "orders"}, {"page", "get", "sales.orders", "0"}, {"page", "history", "sales.orders", "0"}, {"chunk", "show", "orders"}} {
		if text := n.Must(t, args...); !strings.Contains(text, "postgres.sales.orders") {
			t.Errorf("%v does not show the name: %s", args, text)
		}
	}
	wantText(t, n.Must(t, "du"), "postgres.pg_toast.pg_toast_2618 (toast table of pg_catalog.pg_rewrite)") // what is new is still in memory
	var kept []foundName
	if err := n.JSON(t.Context(), &kept, "rel", "find", "kept"); err != nil || len(kept) != 1 || kept[0].To == nil || kept[0].To.What != "dropped" {
		t.Errorf("a table that was dropped after VACUUM FULL of pg_class: %v, %v", kept, err)
	}
	refused(t, n, 3, []string{"postgres.sales.orders"}, "page", "get", "orders", "1")
	if r := n.Run(t.Context(), "rel", "find", "ordres"); r.Code != 3 || !strings.Contains(r.Stderr, "ordres") {
		t.Errorf("a name that nothing had: %+v", r)
	}
}

// What was dropped before a failover is found on the new branch, too.
func TestRelFindAcrossAFailover_Slow(t *testing.T) {
	t.Parallel()
	p, n := newPair(t, pgtest.DefaultMajor, nil), newNode(t)
	p.primary.MustSQL(t, "postgres", "create table log (i int)")
	n.Must(t, "attach", p.conninfo(), "--wait", "--quiet")
	p.primary.MustSQL(t, "postgres", "create table lost as select 1 i", "drop table lost", "vacuum pg_class", "create table later as select 1 i")
	caughtUp(t, n, p.primary)
	p.cut()
	old := p.primary
	p.promote()
	noError(t, old.Stop(t.Context(), pgtest.Fast))
	onBranch(t, n, 2, 2)
	p.primary.MustSQL(t, "postgres", "drop table later", "vacuum pg_class")
	caughtUp(t, n, p.primary)
	for _, name := range []string{"lost", "later"} {
		var found []foundName
		if err := n.JSON(t.Context(), &found, "rel", "find", name); err != nil || len(found) != 1 || found[0].From == nil || found[0].To == nil || found[0].To.What != "dropped" {
			t.Errorf("%s: %v, %v", name, found, err)
			continue
		}
		n.Must(t, "page", "get", name, "0", "--lsn", found[0].Last.String())
	}
}
