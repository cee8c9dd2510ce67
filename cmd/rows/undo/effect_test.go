package undo_test

import (
	"strings"
	"testing"

	"everpage/cmd/rows/change/neteffect"
	"everpage/cmd/rows/change/rowchange"
	"everpage/deploy/test/recording"
	"everpage/wal/pg"
)

// viewEffect returns the net effect that the view of some transactions prints, with its notes.
func viewEffect(t *testing.T, r *recording.Recording, now recording.Commit, xids ...pg.TransactionID) string {
	source := &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	set, err := source.Select(t.Context(), rowchange.Selection{Branch: now.Branch, XIDs: xids})
	succeed(t, err)
	query := neteffect.Query{Source: source, Set: set}
	report, effect, err := query.Run(t.Context(), func(rowchange.Change) error { return nil })
	succeed(t, err)
	var text strings.Builder
	effect.PrintWarnings(&text)
	effect.Print(&text)
	return text.String() + strings.Join(report.Notes, "\n")
}

func wantEffect(t *testing.T, text string, warnings int, phrases ...string) {
	t.Helper()
	if strings.Count(text, "WARNING") != warnings {
		t.Errorf("want %d warnings in\n%s", warnings, text)
	}
	for _, phrase := range phrases {
		if !strings.Contains(text, phrase) {
			t.Errorf("want %q in\n%s", phrase, text)
		}
	}
}

func TestNetEffect_Slow(t *testing.T) {
	r := recording.New(t, `alter database postgres set timezone = 'Asia/Tokyo';
		create table t (id int primary key, n int, note text); insert into t select g, 100, '' from generate_series(1, 5) g;
		create table people (id int primary key, phone text); insert into people values (1, null), (2, e'5\n5');
		create table log (n int, at timestamptz default '2020-01-01 0:00Z') partition by list (n); create table log1 partition of log default;
		insert into log values (1), (1), (2), (3); create table apart as select '' v;
		create function same(int) returns int immutable return $1;
		create function needs_path(int) returns int immutable language sql as 'select $1'; create index on log (needs_path(n));
		create or replace function needs_path(int) returns int immutable language sql as 'select same($1)';
		create table topics (id int primary key, topic text); insert into topics select generate_series(1, 50)`)
	accident := r.Commit(`update t set n = 0, note = case when id > 2 then null else note end; alter table people drop phone;
		delete from log; truncate apart; insert into log values (4)`)
	now := r.Commit("delete from t where id = 1; update t set n = n + 7 where id = 2; insert into log values (1), (2), (2); insert into apart values (null)")
	wantEffect(t, viewEffect(t, r, now, accident.XID), 0, "changes n (5 rows), note (3 rows)", "update  id=3  n: 100 -> 0, note: '' -> NULL",
		"phone (dropped, 1 row)", `id=2  phone: '5\n5' -> (dropped)`, "delete  n=1, at='2020-01-01 00:00:00+00'", "insert  n=4")

	// The undo shows what it writes: nothing of the row in conflict, and the sum for the counter.
	r.Commit("update t set n = n + 1 where id > 3")
	_, text := applyUndo(t, r, undoOptions{SkipConflicts: true, Merge: true, AddBack: []string{"t.n"}}, accident.XID)
	wantEffect(t, text, 1, "WARNING: --add-back", "changes n (4 rows), note (3 rows)", "id=2  n: 7 -> 107\n", "id=3  n: 0 -> 100, note: NULL -> ''",
		`id=2  phone: (added) -> '5\n5'`, "insert  n=1", "delete  n=4")

	job := r.Commit("update topics set topic = 'old'")
	cleared := r.Commit("update topics set topic = case id when 1 then 'new' end")
	const small = "far smaller than the writes: 49 of 50 written rows"
	wantEffect(t, viewEffect(t, r, cleared, job.XID, cleared.XID), 1, small)
	_, text = applyUndo(t, r, undoOptions{}, job.XID, cleared.XID)
	wantEffect(t, text, 0, "note: the net effect is "+small, "id=1  topic: 'new' -> NULL")
}

// The suggested undo reverts the renames of a rollback, but not the definitions of a migration that destroyed data.
func TestSuggestedFlags_Slow(t *testing.T) {
	r := recording.New(t, `create table schema_migrations as select '1' as version; create table t (a int, b int, c int);
		create function f() returns int return 1; create view v as select 1 n`)
	for _, c := range [][2]string{
		{"alter table t drop a; alter table t rename b to old; delete from schema_migrations", "[--revert-definitions] <nil>"},
		{"alter table t drop c; alter table t rename old to b; create or replace function f() returns int return 2", "[] <nil>"},
		{"drop view v; create view v as select 2 n", "[--revert-definitions] <nil>"},
	} {
		commit := r.Commit(c[0])
		wantOutline(t, r, commit, c[1], commit.XID)
	}

	// Nodes count the rows of only the first of these.
	created := r.Commit("create table loaded as select 0 n")
	filled := r.Commit("insert into loaded select generate_series(1, 90)")
	wantOutline(t, r, filled, "[91 loaded] <nil>", created.XID, filled.XID)

	// A larger table is estimated from its first pages, which here have one row each. The short rows at its end share pages.
	xids := []pg.TransactionID{r.Commit("create table wide (v text) with (fillfactor = 10)").XID}
	for _, width := range []string{"1000", "1000", "1000", "300"} {
		filled = r.Commit("insert into wide select repeat('x', " + width + ") from generate_series(1, 90)")
		xids = append(xids, filled.XID)
	}
	wantOutline(t, r, filled, "[315 loaded] <nil>", xids...)
}
