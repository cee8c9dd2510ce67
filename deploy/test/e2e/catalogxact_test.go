package e2e

import (
	"fmt"
	"testing"

	"everpage/deploy/test/workload"
)

// A catalog row that is locked, and then changed in a subtransaction, has a multixact as its xmax.
func TestCatalogRowsUpdatedUnderMultixact(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t, map[string]string{"autovacuum": "off"}), newNode(t)
	s.MustSQL(t, "postgres", "create table a (i int)", "create table b (i int)")
	attach(t, n, s)
	from := caughtUp(t, n, s).String()
	locked := func(table, sql string) string {
		return s.MustSQL(t, "postgres", "begin", "select txid_current() from pg_class where relname = '"+table+"' for update",
			"savepoint s", sql, "commit")[0][0]
	}
	locked("a", "grant select on a to public; insert into a values (1)") // a HOT update
	locked("a", "drop table a; rollback to s")
	renamed := locked("b", "alter table b rename to c")
	caughtUp(t, n, s)

	for name, want := range map[string]string{
		"a": "[postgres.public.a table]",
		"b": "[postgres.public.b table, renamed by " + renamed + " postgres.public.c]",
	} {
		var found []foundName
		if err := n.JSON(t.Context(), &found, "rel", "find", name); err != nil || fmt.Sprint(found) != want {
			t.Errorf("rel find %s: got %v, %v; want %s", name, found, err, want)
		}
	}
	bin := binOf(t, s.Major())
	clones := newCloneHome(t, n).Clones.Dir
	for table, want := range map[string]string{"a": "[a +1 ~0 -0]", "c": "[alter c]"} {
		var list struct{ Transactions []rowchangeSummary }
		err := n.JSON(t.Context(), &list, "changes", table, "--from", from, "--clones", clones, "--pg-bin", bin)
		if err != nil || fmt.Sprint(list.Transactions) != want {
			t.Errorf("changes %s: got %v, %v; want %s", table, list.Transactions, err, want)
		}
	}
}

// On a server of some age, pg_xact no longer has the transactions that created its tables.
func TestTableOlderThanPgXact_Slow(t *testing.T) {
	t.Parallel()
	s, n := newPrimary(t), newNode(t)
	s.MustSQL(t, "postgres", "create table old ()")
	noError(t, workload.Freeze(t.Context(), s, 1_100_000))
	want(t, s.URI("postgres"), "select min(f) from pg_ls_dir('pg_xact') f", "0001")
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table new ()")
	wantText(t, n.Must(t, "rel", "find", "old"), "before the history begins")
}
