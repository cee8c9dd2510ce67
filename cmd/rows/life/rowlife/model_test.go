package rowlife

import (
	"fmt"
	"testing"

	"everpage/deploy/test/randtest"
	"everpage/deploy/test/undomodel"
)

// result is the outcome of one history.
type result struct {
	script, fault          string
	unobstructed, conflict bool // of the first undo, if no key was reused and no table rewritten
}

func run(h undomodel.History) (r result) {
	model := undomodel.Model{RowByRow: true}
	var db database
	for i, step := range h {
		if step.Recovery == nil {
			r.script += fmt.Sprintf("/* %d */ %s\n", i, model.Commit(i, step.Statements))
			db.commit(i, model.Evidence[:])
			continue
		}
		outcome := db.undo(i, *step.Recovery)
		r.script += fmt.Sprintf("-- %+v\n", *step.Recovery)
		plain := model.Plain()
		verdict := model.Judge(*step.Recovery, outcome)
		if verdict.Unobstructed && plain {
			r.unobstructed = true
			r.conflict = outcome.Conflict
		}
		r.fault = verdict.Fault
		if verdict.Fault != "" || verdict.Ambiguous {
			break
		}
	}
	return r
}

// The model judges Decide and Fold without a server. TestRandomHistories in its package also covers the readers and the SQL.
func TestFoldOfRandomHistories(t *testing.T) { checkHistories(t, 5000) }

func checkHistories(t *testing.T, total int) {
	random := randtest.New(t)
	unobstructed := 0
	for n := range total {
		h := undomodel.Generate(random, 1)[0]
		r := run(h)
		if r.fault != "" {
			r = run(undomodel.Shrink(h, func(candidates []undomodel.History) (failed []bool) {
				for _, c := range candidates {
					failed = append(failed, run(c).fault != "")
				}
				return failed
			}))
			t.Fatalf("history %d:\n%s%s", n, r.script, r.fault)
		}
		if r.conflict {
			t.Fatalf("history %d has a needless conflict:\n%s", n, r.script)
		}
		if r.unobstructed {
			unobstructed++
		}
	}
	if unobstructed < total/10 {
		t.Errorf("only %d of %d histories had to be undone completely", unobstructed, total)
	}
}

// A row is inserted, written again and updated. The second undo must not take the first for its removal.
func TestFoldAfterPartialUndoOfReturnedRow(t *testing.T) {
	commit := func(s ...undomodel.Statement) undomodel.Step { return undomodel.Step{Statements: s} }
	undo := func(steps ...int) undomodel.Step {
		return undomodel.Step{Recovery: &undomodel.Recovery{Selected: steps, SkipConflicts: true}}
	}
	update := func(value int) undomodel.Step {
		return commit(undomodel.Statement{Kind: undomodel.Update, Column: 1, Value: value})
	}
	insert := undomodel.Statement{Kind: undomodel.Insert, Row: undomodel.Row{1, 0, 0}}
	again := commit(undomodel.Statement{Kind: undomodel.Delete}, insert)
	for _, h := range []undomodel.History{
		{commit(), commit(insert), again, update(0), undo(1, 2), undo(1)},
		{commit(), commit(insert), again, update(2), undo(1, 3), undo(1, 2, 3)},
		{commit(), commit(insert), again, commit(undomodel.Statement{Kind: undomodel.Delete}), undo(1, 3), undo(1)},
		{commit(), commit(insert), again, commit(undomodel.Statement{Kind: undomodel.Delete}), undo(1, 3), undo(1, 2, 3)},
	} {
		if r := run(h); r.fault != "" {
			t.Error(r.script, r.fault)
		}
	}
}
