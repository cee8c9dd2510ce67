package recording

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"everpage/pageapi"
)

// losses returns the kinds whose counters differ from those in last, which it updates.
func losses(r *Recording, last map[string]string) (kinds []string) {
	resp, err := http.Get(r.Metrics)
	r.check(err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	r.check(err)
	for _, m := range regexp.MustCompile(`everpage_destructive_transactions_total{kind="(\w+)"} (\d+)`).FindAllStringSubmatch(string(text), -1) {
		if last[m[1]] != m[2] {
			last[m[1]], kinds = m[2], append(kinds, m[1])
		}
	}
	return kinds
}

func TestNodeDescribesCommits(t *testing.T) {
	r := New(t, "create table a (id serial primary key, x text, y int, z int)", "create table b (id int)", "insert into a select generate_series(1, 1500)")
	names, counters := map[string]string{}, map[string]string{}
	r.Primary.MustSQL(t, Database, "create temp table t (x int, y text)", "truncate t", "alter table t drop x", "drop table t", "vacuum full b")
	after := r.Commit("reindex table a").LSN
	if losses(r, counters); fmt.Sprint(counters) != "map[drop:0 mass_change:0 truncate:0]" {
		t.Errorf("after temporary tables and maintenance, the counters are %v", counters)
	}
	for _, row := range r.Primary.MustSQL(t, Database, "select relfilenode, relname from pg_class") {
		names[row[0]] = row[1]
	}
	emit := func(prefix string, size, times int) string {
		return fmt.Sprintf("select pg_logical_emit_message(true, '%s', repeat('x', %d)) from generate_series(1, %d);", prefix, size, times)
	}
	for _, c := range []struct{ sql, want string }{
		{"insert into b values (1); update a set y = 1 where id = 1; delete from a where id = 2", "a:6 b:1"},
		{"select from a for update; select pg_logical_emit_message(false, 'p', '')", ""},
		{"savepoint s; delete from a;" + emit("gone", 1, 1) + "rollback to s; delete from b;" + emit("sub", 2, 1) + "release s;" + emit("top", 3000, 1),
			"b:4 subtransaction sub=2 top=2048..."},
		{emit("p", 0, 40) + emit(pageapi.UndoPrefix, 1<<20, 1), strings.Repeat("p=0 ", 16) + "=0... everpage.undo=1048576 listed"},
		{"update a set y = 2", "a:2 mass_change"},
		{"update a set y = 3;" + emit(pageapi.UndoPrefix, 1, 1), "a:2 everpage.undo=1 listed"},
		{"insert into b select generate_series(1, 2000)", "b:1"},
		{"cluster a using a_pkey", "listed"},
		{"checkpoint; alter table a alter y type bigint", "listed"},
		{"reindex table a; alter sequence a_id_seq restart; create index i on a (y); drop index i; create table c ()", "listed"},
		{"alter table a drop y", "listed drop"},
		{"checkpoint; savepoint s; alter table a drop z", "subtransaction listed drop"},
		{"savepoint s; truncate a; drop table c; rollback to s; release s; reindex table a", "listed"},
		{"truncate a", "listed truncate"},
		{"truncate b; insert into b values (1)", "listed truncate"},
		{"drop table c; create table c ()", "listed drop"},
	} {
		commit, got := r.Commit(c.sql), []string{}
		var w pageapi.CommitWrites
		gaps, err := r.Pages.Writes(t.Context(), commit.Position, after, func(c pageapi.CommitWrites) error {
			if c.XID == commit.XID {
				w = c
			}
			return nil
		})
		r.check(err)
		for i := 0; i < len(w.Files) && !w.DDL; i++ {
			got = append(got, fmt.Sprint(names[fmt.Sprint(w.Files[i].File.Rel)], ":", w.Files[i].Kinds))
		}
		for range w.Subtransactions {
			got = append(got, "subtransaction")
		}
		commit.LSN, after = w.End, w.End
		messages, known, err := r.Pages.Messages(t.Context(), commit.Position)
		r.check(err)
		for _, m := range messages {
			got = append(got, fmt.Sprint(m.Prefix, "=", len(m.Content), map[bool]string{true: "..."}[m.Truncated]))
		}
		notable, err := r.Pages.Notable(t.Context(), commit.Position, w.Start, 1e6)
		r.check(err)
		if len(notable.Transactions) == 1 && len(notable.Transactions[0].Messages) == len(messages) {
			got = append(got, "listed")
		}
		if got := strings.Join(append(got, losses(r, counters)...), " "); got != c.want || gaps != nil || !known {
			t.Errorf("%s: got %q, want %q; gaps %v, known %t", c.sql, got, c.want, gaps, known)
		}
	}

	const run = 30_000 // more than one answer holds, and more than one summary
	r.Primary.MustSQL(t, Database, "set synchronous_commit = off", fmt.Sprintf("do $$ begin for i in 1..%d loop insert into b values (i); commit; end loop; end $$", run))
	end := r.Commit("truncate a").Position
	var commits []pageapi.Commit
	_, err := r.Pages.Writes(t.Context(), end, after, func(c pageapi.CommitWrites) error {
		commits = append(commits, c.Commit)
		return nil
	})
	r.check(err)
	rates, err := r.Pages.WriteRates(t.Context(), end, after, 1)
	r.check(err)
	if len(commits) != run+1 || len(rates.Series) != 1 {
		t.Fatalf("got %d commits and %+v", len(commits), rates)
	}
	want := pageapi.WriteBucket{Transactions: run, Start: commits[0].Start, End: commits[run-1].End, First: commits[0].Time, Last: commits[run-1].Time}
	if s := rates.Series[0]; s.Kinds != pageapi.Inserts || s.Buckets[0] != want {
		t.Errorf("got %+v, want %+v", s, want)
	}
}
