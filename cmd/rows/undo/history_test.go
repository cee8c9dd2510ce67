package undo_test

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/plan"
	"everpage/deploy/test/recording"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// play runs a script on table t and its copy k, which has no key. Each line has a one-letter label and either SQL, in
// which @ stands for each table and $X for an xid, or "undo LABELS OPTION... => CONFLICTS ROWS". The rows of k follow
// those of t if they differ. The label * stands for the selection that the previous undo suggested.
func play(t *testing.T, scripts map[string]string) {
	r := recording.New(t)
	for name, script := range scripts {
		r.Commit(`drop table if exists t, k, c; create table t (id int primary key, a numeric, b int);
			insert into t values (1, 50, 0), (2, 50, 0); create table k as table t`)
		xids := map[rune]pg.TransactionID{}
		var notes []string
		for line := range strings.Lines(strings.TrimSpace(script)) {
			line = strings.TrimSpace(line)
			command, want, isUndo := strings.Cut(strings.ReplaceAll(line[2:], "$X", fmt.Sprint(xids['X'])), " => ")
			if strings.Contains(command, "@") {
				command = strings.ReplaceAll(command, "@", "t") + ";" + strings.ReplaceAll(command, "@", "k")
			}
			if !isUndo {
				xids[rune(line[0])] = r.Commit(command).XID
				continue
			}
			words := strings.Fields(command)
			var selected []pg.TransactionID
			for _, label := range words[1] {
				selected = append(selected, xids[label])
			}
			if words[1] == "*" {
				selected = suggestedSelection(t, notes)
			}
			var o undoOptions
			for _, option := range words[2:] {
				switch option {
				case "merge":
					o.Merge = true
				case "skip":
					o.SkipConflicts = true
				case "related":
					o.Related = true
				case "trust":
					o.TrustKeys = true
				case "add":
					o.Merge, o.AddBack = true, []string{"t.a"}
				default:
					o.Where, o.Tables = option, []pgcatalog.RelName{{Relation: "t"}, {Relation: "k"}}
				}
			}
			report, text := applyUndo(t, r, o, selected...)
			xids[rune(line[0])] = report.UndoXID
			notes = report.Notes
			rows := r.Primary.MustSQL(t, recording.Database, sortedRows("t"), sortedRows("k"))
			got := fmt.Sprint(report.ConflictCount, " ", rows[0][0])
			if strings.Contains(script, "@") && rows[1][0] != rows[0][0] {
				got += " / " + rows[1][0]
			}
			if got != want {
				t.Errorf("%s: %s: got %s\n%s", name, line, got, text)
				break
			}
		}
	}
}

// suggestedSelection returns the transactions of the only note that suggests any.
func suggestedSelection(t *testing.T, notes []string) (xids []pg.TransactionID) {
	t.Helper()
	found := regexp.MustCompile(`select --xid ([\d,]+)`).FindAllStringSubmatch(strings.Join(notes, "\n"), -1)
	if len(found) != 1 {
		t.Fatalf("got %d suggestions, want one: %q", len(found), notes)
	}
	for text := range strings.SplitSeq(found[0][1], ",") {
		xid, err := strconv.ParseUint(text, 10, 32)
		if err != nil {
			t.Fatal(err)
		}
		xids = append(xids, pg.TransactionID(xid))
	}
	return xids
}

func TestAddBack(t *testing.T) {
	play(t, map[string]string{"interleaved": `
		X update t set a = a - 10, b = 1
		- update t set a = a + 1
		Y update t set a = a - 0.5
		- update t set a = a + 1 where id = 1; update t set a = a - 1 where id = 1
		- undo XY merge => 2 (1,40.5,1) (2,40.5,1)
		- undo XY add => 0 (1,51.0,0) (2,51,0)
		- undo XY add => 0 (1,51.0,0) (2,51,0)`})
}

// No run of one plan adds the difference a second time.
func TestAddBackOnce(t *testing.T) {
	r := recording.New(t, "create table t (id int primary key, n int); insert into t values (1, 50)")
	accident, later := r.Commit("update t set n = 40"), r.Commit("update t set n = 41")
	expect := func(err error, text string) {
		t.Helper()
		if (err == nil) != (text == "") || !strings.Contains(fmt.Sprint(err), text) {
			t.Fatalf("got the error %v, want %q", err, text)
		}
	}
	ctx, source := t.Context(), &rowchange.Source{Pages: r.Pages, Clone: r.Clone}
	set, err := source.Select(ctx, rowchange.Selection{XIDs: []pg.TransactionID{accident.XID}})
	expect(err, "")
	outline, err := plan.NewOutline(ctx, source, later.Position, set)
	expect(err, "")
	plan, err := readPlan(ctx, outline, undoOptions{Merge: true, AddBack: []string{"public.t.n"}, Wait: time.Minute})
	expect(err, "")
	defer plan.Close()
	conn, err := pgconn.Connect(ctx, r.Primary.URI(recording.Database))
	expect(err, "")
	defer conn.Close(ctx)
	program, err := plan.Prepare(ctx, conn)
	expect(err, "")
	var script strings.Builder
	expect(program.WriteScript(&script), "")
	for _, want := range []string{"", "may have its difference back already"} {
		_, err = r.Primary.Psql(ctx, recording.Database, script.String(), nil)
		expect(err, want)
	}
	_, err = program.Apply(ctx, conn)
	expect(err, "in the meantime")
	if n := r.Primary.MustSQL(t, recording.Database, "select n from t")[0][0]; n != "51" {
		t.Errorf("the counter is %s, want 51", n)
	}
}

func TestPriorUndos_Slow(t *testing.T) {
	play(t, map[string]string{
		"in parts, and undone": `
			X update @ set a = 0; delete from @ where id = 2; insert into @ values (3)
			- select pg_logical_emit_message(true, 'everpage.undo', 'whole $X')
			- undo X id=2 => 0 (1,0,0) (2,50,0) (3,,)
			- delete from @ where id = 2
			U undo X => 0 (1,50,0)
			- undo U => 0 (1,0,0) (3,,)
			- undo X => 0 (1,50,0)`,
		"newer first": `
			X update @ set a = 0
			Y update @ set a = 1; delete from @ where id = 2
			- undo Y => 0 (1,0,0) (2,0,0)
			- undo X => 0 (1,50,0) (2,50,0)`,
		"narrower": `
			X update @ set a = 0
			Y update @ set a = 1; delete from t where id = 2
			- undo Y => 0 (1,0,0) (2,0,0)
			- undo XY => 0 (1,50,0) (2,50,0)`,
		"wider": `
			X update t set a = 0; insert into t values (3)
			Y update t set a = 1; delete from t where id > 1
			- undo XY => 0 (1,50,0) (2,50,0)
			- undo X add => 0 (1,50,0) (2,50,0)`,
		"the job goes on": `
			X update t set a = a - 10
			- update t set a = a + 1 where id = 1
			- undo X add => 0 (1,51,0) (2,50,0)
			Y update t set a = a - 5
			- undo XY add => 0 (1,51,0) (2,50,0)`,
		"strangers": `
			X update t set a = 0
			- delete from t where id = 1; update t set id = 3
			- insert into t values (1, 0, 7), (2, 0, 7)
			- undo X add skip => 2 (1,0,7) (2,0,7) (3,0,0)`,
		"restored": `
			W update @ set b = 1
			X alter table t drop b; drop table k
			- undo X => 0 (1,50,1) (2,50,1)
			- undo W => 0 (1,50,0) (2,50,0)
			- update @ set b = null; delete from @ where id = 2
			- undo X => 0 (1,50,)`,
	})
}

func TestOverlappingUndos_Slow(t *testing.T) {
	play(t, map[string]string{
		"a column that the first undo kept": `
			X update @ set b = 1
			Y update @ set a = 0, b = 0
			- undo XY => 0 (1,50,0) (2,50,0)
			Z delete from @ where id = 1
			- undo YZ => 0 (1,50,0) (2,50,0)`,
		"added back from the middle": `
			X update t set a = a - 1
			Y update t set a = a - 10
			Z update t set a = a - 20
			- undo Y add => 0 (1,29,0) (2,29,0)
			- undo XYZ add => 0 (1,50,0) (2,50,0)`,
		"added back, and taken away again": `
			X update t set a = a - 10
			- update t set a = a + 1
			U undo X add => 0 (1,51,0) (2,51,0)
			- update t set a = a + 1
			- undo U add => 0 (1,42,0) (2,42,0)
			- undo X add => 0 (1,52,0) (2,52,0)`,
		"differences that offset each other": `
			X update t set a = a - 10
			Y update t set a = a + 10 where id = 1
			- undo XY => 0 (1,50,0) (2,50,0)
			- undo X add => 1 (1,50,0) (2,50,0)`,
		"a deletion and a return that offset each other": `
			X insert into @ values (3, 3, 3)
			Y delete from @ where id = 3; update t set b = 1 where id = 1
			Z insert into @ values (3, 3, 3)
			- undo YZ => 0 (1,50,0) (2,50,0) (3,3,3)
			- undo Y => 1 (1,50,0) (2,50,0) (3,3,3)
			- undo XY => 2 (1,50,0) (2,50,0) (3,3,3)
			- undo XYZ => 0 (1,50,0) (2,50,0)`,
		"restored as another transaction's row": `
			X insert into @ values (3, 3, 3)
			Y delete from @ where id = 3; insert into @ values (3, 3, 3)
			Z delete from @ where id = 3
			- undo XZ => 0 (1,50,0) (2,50,0) (3,3,3)
			- undo XYZ => 2 (1,50,0) (2,50,0) (3,3,3)`,
		"reverted after a return": `
			X update @ set b = 1 where id = 1
			Y update @ set b = 0 where id = 1
			Z delete from k where id = 1; insert into k values (1, 50, 0)
			- undo YZ => 0 (1,50,1) (2,50,0)
			- undo XY => 1 (1,50,1) (2,50,0)
			- undo XYZ => 0 (1,50,0) (2,50,0)`,
		"deleted twice, and restored into another file": `
			X delete from @
			- undo X => 0 (1,50,0) (2,50,0)
			Y delete from @
			- truncate @
			- undo XY => 0 (1,50,0) (2,50,0)
			- undo XY => 0 (1,50,0) (2,50,0)`,
		"a change that seems to cancel an undone one": `
			X update t set a = 40
			Y update t set a = 50 where id = 1
			- undo XY => 0 (1,50,0) (2,50,0)
			Z update t set a = 40 where id = 1
			- undo YZ => 1 (1,40,0) (2,50,0)
			- undo XYZ => 0 (1,50,0) (2,50,0)`,
	})
}

func TestUndoThatWasTakenBack_Slow(t *testing.T) {
	play(t, map[string]string{
		"too little": `
			X delete from t
			Y insert into t values (1, 50, 0)
			U undo X => 0 (1,50,0) (2,50,0)
			- undo U => 0 (1,50,0)
			- undo XY => 0 (1,50,0) (2,50,0)`,
		"the return and an update": `
			X delete from @ where id = 1
			Y insert into @ values (1, 50, 0)
			Z update @ set b = 1 where id = 1
			U undo YZ => 0 (2,50,0)
			- undo U => 0 (1,50,1) (2,50,0)
			- undo XYZ => 0 (1,50,0) (2,50,0)`,
		"before the return": `
			X delete from @ where id = 1
			U undo X => 0 (1,50,0) (2,50,0)
			- undo U => 0 (2,50,0)
			Y insert into @ values (1, 50, 0)
			- undo XY => 0 (1,50,0) (2,50,0)`,
		"by a selected undo": `
			X delete from t where id = 1
			Y insert into t values (1, 50, 0)
			U undo Y => 0 (2,50,0)
			V undo U => 0 (1,50,0) (2,50,0)
			- undo XYUV => 0 (1,50,0) (2,50,0)`,
	})
}

func TestSuggestedSelectionResolvesReliance_Slow(t *testing.T) {
	play(t, map[string]string{
		"offset by an older and a newer transaction": `
			X update t set a = a + 10 where id = 1
			Y update t set a = a - 10; insert into t values (3, 3, 3)
			Z update t set a = a + 10 where id = 2
			- undo XYZ => 0 (1,50,0) (2,50,0)
			- undo Y add => 2 (1,50,0) (2,50,0)
			- undo * add => 0 (1,50,0) (2,50,0)`,
		"two undos": `
			X insert into t values (3, 3, 3)
			Y insert into t values (4, 4, 4)
			Z delete from t where id > 1
			- undo X => 0 (1,50,0)
			- undo Y => 0 (1,50,0)
			- undo Z => 2 (1,50,0)
			- undo * => 0 (1,50,0) (2,50,0)`,
	})
}
