package rowchange_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/deploy/recording"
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
