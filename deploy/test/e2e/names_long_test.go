//go:build long

package e2e

import (
	"fmt"
	"testing"
	"time"

	"everpage/wal/pg"
)

// Among 100,000 relations a dropped one is found within a second, and then its page.
func TestRelFindAmongManyRelations(t *testing.T) {
	s, n := newPrimary(t, map[string]string{"autovacuum": "off", "max_locks_per_transaction": "1000"}), newNode(t)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table lost as select 1 i")
	for i := range 10 {
		s.MustSQL(t, "postgres", fmt.Sprintf("do $$ begin for i in 1..10000 loop execute format('create table t%d_%%s (i int)', i); end loop; end $$", i))
	}
	s.MustSQL(t, "postgres", "drop table lost", "vacuum pg_class", "create table now as select 1 i", "vacuum pg_class")
	caughtUp(t, n, s)
	took := func(args ...string) time.Duration {
		t.Helper()
		began := time.Now()
		n.Must(t, args...)
		d := time.Since(began)
		t.Logf("%v: %s", args, d.Round(time.Millisecond))
		return d
	}
	var found []struct {
		Last pg.LSN `json:"last_lsn"`
	}
	if err := n.JSON(t.Context(), &found, "rel", "find", "lost"); err != nil || len(found) != 1 {
		t.Fatalf("%v, %v", found, err)
	}
	for _, args := range [][]string{
		{"rel", "find", "lost"}, {"rel", "find", "t5_5000"}, {"page", "get", "lost", "0", "--lsn", found[0].Last.String()}, {"page", "get", "now", "0"},
	} {
		if d := took(args...); d > time.Second {
			t.Errorf("%v took %s", args, d)
		}
	}
	took("rel", "list")
	took("du")
}
