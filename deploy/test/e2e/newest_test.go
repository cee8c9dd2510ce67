package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// TestNewestMajor_Slow: the newest major is followed under load while a logical slot comes and goes, restored with a prepared transaction and multixacts, and
// equal to what the node has when it stops.
func TestNewestMajor_Slow(t *testing.T) {
	t.Parallel()
	s := pgtest.New(t, pgtest.Config{Major: int(pg.MajorLast), Settings: primarySettings(map[string]string{"max_prepared_transactions": "5", "max_replication_slots": "5"})})
	pgbench(t, s, "-i", "-q", "-s", "1")
	s.MustSQL(t, "postgres", "create table shared (a int primary key, n int)", "insert into shared select i, 0 from generate_series(1, 1500) i")
	n := newNode(t)
	stopLoad := startLoad(t, s)
	attach(t, n, s)

	// A lock of the transaction and an update of a part of it make a multixact of each row, more than one page of offsets holds.
	multi := "do $$ begin perform from shared for key share; begin update shared set n = n + 1; exception when division_by_zero then null; end; end $$"
	s.MustSQL(t, "postgres", multi, "select pg_create_logical_replication_slot('decoder', 'pgoutput')", multi, "select pg_drop_replication_slot('decoder')",
		"begin; update shared set n = 100 where a = 1; prepare transaction 'open'")
	const sums = "select sum(n), count(*), (select count(*) from pg_prepared_xacts) from shared"
	want := fmt.Sprint(s.MustSQL(t, "postgres", sums))
	at := caughtUp(t, n, s)
	s.MustSQL(t, "postgres", "commit prepared 'open'", "delete from shared")
	dir := filepath.Join(t.TempDir(), "restored")
	n.Must(t, "restore", dir, "--lsn", at.String(), "--quiet")
	r := restoredServerOf(t, s.Major(), dir)
	if got := fmt.Sprint(r.MustSQL(t, "postgres", sums)); got != want || got != "[[3000 1500 1]]" {
		t.Errorf("the restored server has %s, the primary had %s", got, want)
	}
	r.MustSQL(t, "postgres", "commit prepared 'open'", multi, "vacuum (freeze)")
	if got := fmt.Sprint(r.MustSQL(t, "postgres", sums)); got != "[[4598 1500 0]]" {
		t.Errorf("the restored server goes on with %s", got)
	}
	stopLoad()
	n.Must(t, "check", "--quiet")
	compareStopped(t, n, s)
}
