package rowchange_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
)

// The changes of each transaction turn the primary's rows before it into those after it, although VACUUM has removed the
// old tuples and their TIDs were reused.
func TestRecordedChanges(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, v text)", "insert into t select generate_series(1, 9), 'a'")
	contents := func() (rows []string) {
		for _, row := range r.Primary.MustSQL(t, recording.Database, "select * from t") {
			rows = append(rows, fmt.Sprint(row))
		}
		slices.Sort(rows)
		return rows
	}
	steps := []struct{ name, sql, counts string }{
		{"net change", `update t set v = 'b' where id = 1; update t set v = 'c' where id = 1; delete from t where id = 2;
			insert into t values (10, 'a'), (11, 'a'); delete from t where id = 11`, "+1 ~1 -1"},
		{"subtransactions and a multixact", `select from t for key share; savepoint a; update t set v = 'd' where id = 3;
			release a; savepoint b; delete from t; rollback to b`, "+0 ~1 -0"},
		{"upsert with TOAST", `insert into t select id, (select string_agg(md5(i::text), '') from generate_series(1, 400) i)
			from unnest(array[4, 12]) id on conflict (id) do update set v = excluded.v`, "+1 ~1 -0"},
	}
	states, commits := [][]string{contents()}, []recording.Commit{}
	for _, step := range steps {
		commits, states = append(commits, r.Commit(step.sql)), append(states, contents())
		r.Primary.MustSQL(t, recording.Database, "vacuum freeze t")
	}
	source := &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	history, err := source.Transactions(t.Context(), r.Start.Branch, r.Start.LSN, commits[len(steps)-1].LSN, pgcatalog.RelName{Relation: "t"})
	if err != nil || len(history.Transactions) != len(steps) {
		t.Fatalf("the transactions of the table are %+v, %v", history, err)
	}
	counts := func(tables []rowchange.Count) string {
		var text strings.Builder
		for _, c := range tables {
			fmt.Fprintf(&text, "+%d ~%d -%d", c.Inserted, c.Updated, c.Deleted)
		}
		return text.String()
	}
	for i, step := range steps {
		t.Run(step.name, func(t *testing.T) {
			if a := history.Transactions[i]; a.XID != commits[i].XID || counts(a.Tables) != step.counts {
				t.Errorf("listed as %d with %s, want %d with %s", a.XID, counts(a.Tables), commits[i].XID, step.counts)
			}
			tx, err := source.Find(t.Context(), 0, commits[i].XID)
			if err != nil {
				t.Fatal(err)
			}
			rows := slices.Clone(states[i])
			report, err := source.Changes(t.Context(), tx, rowchange.Filter{}, func(c rowchange.Change) error {
				if c.Kind != rowchange.Insert {
					at := slices.Index(rows, fmt.Sprintf("%s", c.Old))
					if at < 0 {
						return fmt.Errorf("the table had no row %s", c.Old)
					}
					rows = slices.Delete(rows, at, at+1)
				}
				if c.Kind != rowchange.Delete {
					rows = append(rows, fmt.Sprintf("%s", c.New))
				}
				return nil
			})
			if err != nil {
				t.Fatal(err)
			}
			if slices.Sort(rows); !slices.Equal(rows, states[i+1]) || counts(report.Tables) != step.counts {
				t.Errorf("%s lead to %.40q, want %s and %.40q", counts(report.Tables), rows, step.counts, states[i+1])
			}
		})
	}
}

// The clones of a diff print tuples without reading them from the table, which this test therefore empties.
func TestDiffPrintsSpooledTuples(t *testing.T) {
	r := recording.NewOf(t, 18, "", `create domain d as int not null; create table t (id d primary key, gone text, t text storage external);
		insert into t select i, 'x', repeat('a', 3000) from generate_series(1, 5000) i; alter table t drop gone, add n int default 7`)
	to := r.Commit("update t set n = id")
	source := &rowchange.Source{Pages: r.Pages, Clone: func(ctx context.Context, at pageapi.Position, fn func(*pgconn.Config) error) error {
		return r.Clone(ctx, at, func(config *pgconn.Config) error {
			config.AfterConnect = func(ctx context.Context, c *pgconn.PgConn) error { return c.Exec(ctx, "delete from public.t").Close() }
			return fn(config)
		})
	}}
	right := 0
	_, err := source.Diff(t.Context(), to.Branch, r.Start.LSN, to.LSN, pgcatalog.RelName{Relation: "t"}, nil, func(c rowchange.Change) error {
		if c.NewXmin == to.XID && fmt.Sprintf("%s%s", c.Old, c.New) == fmt.Sprintf("[%s %s 7][%[1]s %s %[1]s]", c.New[0], strings.Repeat("a", 3000)) {
			right++
		}
		return nil
	})
	if err != nil || right != 4999 {
		t.Errorf("%d changes are right (%v), want 4999", right, err)
	}
}
