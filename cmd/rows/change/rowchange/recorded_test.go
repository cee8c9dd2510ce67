package rowchange_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/stored"
	"everpage/deploy/test/recording"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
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

// pagesRead returns the number of pages that a recording's node has read.
func pagesRead(t *testing.T, r *recording.Recording) (pages int) {
	response, err := http.Get(r.Metrics)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	for _, match := range regexp.MustCompile(`everpage_page_read_seconds_count\S+ (\d+)`).FindAllSubmatch(text, -1) {
		count, err := strconv.Atoi(string(match[1]))
		if err != nil {
			t.Fatal(err)
		}
		pages += count
	}
	return pages
}

// startOnce returns a Source.Clone whose clones last until the end of the test, and cannot open the file of a table.
func startOnce(t *testing.T, r *recording.Recording, table string, positions ...pg.LSN) stored.CloneFunc {
	clones := &stored.Clones{Clone: r.Clone, Branch: r.Start.Branch}
	t.Cleanup(func() {
		if err := clones.Close(); err != nil {
			t.Error(err)
		}
	})
	configs := map[pg.LSN]*pgconn.Config{}
	for _, lsn := range positions {
		config, err := clones.Start(context.WithoutCancel(t.Context()), lsn)
		if err != nil {
			t.Fatal(err)
		}
		conn, err := pgconn.ConnectConfig(t.Context(), session.ForDatabase(config, recording.Database))
		if err != nil {
			t.Fatal(err)
		}
		err = session.Exec(t.Context(), conn, fmt.Sprintf("update pg_class set relfilenode = 999999999 where oid = '%s'::regclass", table))
		if err := errors.Join(err, conn.Close(t.Context())); err != nil {
			t.Fatal(err)
		}
		configs[lsn] = config
	}
	return func(_ context.Context, at pageapi.Position, fn func(*pgconn.Config) error) error {
		return fn(configs[at.LSN])
	}
}

// Clones print tuples without opening their table, whose file this test therefore hides. The command reads each
// page once, also those that chains lead to, unless it has no room for the tuples.
func TestPagesAreReadOnce(t *testing.T) {
	const rows = 5000
	r := recording.NewOf(t, 18, "", `create domain d as int not null;
		create table t (id d primary key, gone text, inline text storage plain, toasted text storage external);
		insert into t select i, 'x', repeat('a', 1000), repeat('b', case when i % 100 = 0 then 3000 else 1 end) from generate_series(1, 5000) i;
		alter table t drop gone, add n int default 7;
		create table bare (); insert into bare default values`)
	commit := r.Commit("update t set n = 0 where id % 2 = 0; update t set n = -id; delete from t where id = 1; delete from bare")
	tablePages, err := strconv.Atoi(r.Primary.MustSQL(t, recording.Database, "select pg_relation_size('t') / 8192")[0][0])
	if err != nil {
		t.Fatal(err)
	}
	source := &rowchange.Source{Pages: r.Pages}
	tx, err := source.Find(t.Context(), 0, commit.XID)
	if err != nil {
		t.Fatal(err)
	}
	// These clones are complete copies, and read no page once they run.
	source.Clone = startOnce(t, r, "public.t", tx.Start, tx.End)

	isRight := func(c rowchange.Change) bool {
		toasted := "b"
		if bytes.HasSuffix(c.Old[0], []byte("00")) {
			toasted = strings.Repeat("b", 3000)
		}
		unchanged := fmt.Sprintf("[%s %s %s ", c.Old[0], strings.Repeat("a", 1000), toasted)
		if fmt.Sprintf("%s", c.Old) != unchanged+"7]" {
			return false
		}
		if string(c.Old[0]) == "1" {
			return c.Kind == rowchange.Delete
		}
		return c.NewXmin == commit.XID && fmt.Sprintf("%s", c.New) == fmt.Sprintf("%s-%s]", unchanged, c.Old[0])
	}
	// check returns the number of pages that a comparison reads.
	check := func(t *testing.T, compare func(fn func(rowchange.Change) error) (*rowchange.Report, error)) int {
		before, right, bare := pagesRead(t, r), 0, 0
		report, err := compare(func(c rowchange.Change) error {
			if c.Table.Name == "bare" {
				bare++
			} else if c.Kind != rowchange.Insert && isRight(c) {
				right++
			} else {
				return fmt.Errorf("%s of %.20s to %.20s is wrong", c.Kind, c.Old, c.New)
			}
			return nil
		})
		if err != nil || right != rows || bare != 1 {
			t.Errorf("%d and %d changes are right, want %d and 1; the report is %+v, %v", right, bare, rows, report, err)
		}
		return pagesRead(t, r) - before
	}
	changes := func(fn func(rowchange.Change) error) (*rowchange.Report, error) {
		return source.Changes(t.Context(), tx, rowchange.Filter{}, fn)
	}

	t.Run("a transaction", func(t *testing.T) {
		const catalogPages = 200
		if pages := check(t, changes); pages < tablePages || pages > tablePages+catalogPages {
			t.Errorf("%d pages were read for a table of %d", pages, tablePages)
		}
	})
	t.Run("a span", func(t *testing.T) {
		check(t, func(fn func(rowchange.Change) error) (*rowchange.Report, error) {
			span := rowchange.Span{Branch: tx.Branch, From: tx.Start, To: tx.End, Since: tx.WritesAfter}
			return source.Between(t.Context(), span, rowchange.Filter{}, fn)
		})
	})
	t.Run("without a temporary file", func(t *testing.T) {
		t.Setenv("TMPDIR", filepath.Join(t.TempDir(), "absent"))
		check(t, changes)
	})
}
