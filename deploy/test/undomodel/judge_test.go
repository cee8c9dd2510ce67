package undomodel

import (
	"slices"
	"testing"

	"everpage/deploy/test/randtest"
)

func commit(statements ...Statement) Step { return Step{Statements: statements} }

func insert(table Table, r Row) Statement { return Statement{Kind: Insert, Table: table, Row: r} }

func updateParents(column, value int) Statement {
	return Statement{Kind: Update, Column: column, Value: value}
}

func undo(selected ...int) Step {
	return Step{Recovery: &Recovery{Selected: selected, Merge: true, SkipConflicts: true}}
}

// example is a history that ends with its only recovery, a wrong outcome, and a right one.
type example struct {
	history      History
	wrong, right Tables
}

// releasedFaults are examples whose wrong outcomes release 0.4 gives.
var releasedFaults = map[string]example{
	"a reload between two accidents": {
		history: History{
			commit(insert(Parent, Row{1, 2, 0})),
			commit(updateParents(1, 0)),
			commit(Statement{Kind: Truncate}, insert(Parent, Row{1, 0, 1})),
			commit(updateParents(2, 2)),
			undo(1, 3),
		},
		wrong: Tables{{{1, 2, 1}}},
		right: Tables{{{1, 0, 1}}},
	},
	"a rescued child and a reused key": {
		history: History{
			commit(insert(Parent, Row{1, 0, 0}), insert(Child, Row{1, 1, 0})),
			commit(Statement{Kind: DropChild, Table: Child}),
			commit(Statement{Kind: Delete}, insert(Parent, Row{1, 2, 2})),
			{Recovery: &Recovery{Selected: []int{1}, Rescue: true}},
		},
		wrong: Tables{{{1, 2, 2}}, {{1, 1, 0}}},
		right: Tables{{{1, 2, 2}}},
	},
	"keys that a rewrite exchanged": {
		history: History{
			commit(insert(Parent, Row{1, 1, 0}), insert(Parent, Row{4, 2, 0})),
			commit(updateParents(1, 0)),
			commit(Statement{Kind: Renumber}),
			undo(1),
		},
		wrong: Tables{{{1, 1, 0}, {4, 2, 0}}},
		right: Tables{{{1, 2, 0}, {4, 1, 0}}},
	},
}

var otherExamples = map[string]example{
	"a later write that changed back": {
		history: History{
			commit(insert(Parent, Row{1, 2, 2})),
			commit(updateParents(1, 0), updateParents(2, 0)),
			commit(updateParents(1, 1)),
			commit(updateParents(1, 0)),
			undo(1),
		},
		wrong: Tables{{{1, 2, 2}}},
		right: Tables{{{1, 0, 2}}},
	},
	"an inserted row that was updated": {
		history: History{commit(), commit(insert(Parent, Row{1, 0, 0})), commit(updateParents(1, 1)), undo(1)},
		right:   Tables{{{1, 1, 0}}},
	},
	"a parent that returned with equal values": {
		history: History{
			commit(insert(Parent, Row{1, 0, 0}), insert(Child, Row{1, 1, 0})),
			commit(Statement{Kind: Delete}),
			commit(insert(Parent, Row{1, 0, 0})),
			undo(1),
		},
		right: Tables{{{1, 0, 0}}, {{1, 1, 0}}},
	},
	"a part without a conflict": {
		history: History{commit(insert(Parent, Row{1, 0, 0}), insert(Parent, Row{2, 0, 0})), commit(Statement{Kind: Delete}), undo(1)},
		wrong:   Tables{{{1, 0, 0}}},
		right:   Tables{{{1, 0, 0}, {2, 0, 0}}},
	},
}

func (e example) judge(tables Tables, conflict bool) Verdict {
	var m Model
	last := len(e.history) - 1
	for i, step := range e.history[:last] {
		m.Commit(i, step.Statements)
	}
	return m.Judge(*e.history[last].Recovery, Outcome{Tables: tables, Conflict: conflict})
}

func TestExamples(t *testing.T) {
	for _, examples := range []map[string]example{releasedFaults, otherExamples} {
		for name, e := range examples {
			if v := e.judge(e.wrong, false); v.Fault == "" {
				t.Errorf("%s: %v passes", name, e.wrong)
			}
			if v := e.judge(e.right, true); v.Fault != "" {
				t.Errorf("%s: %s", name, v.Fault)
			}
		}
	}
}

// The model must accept a refusal, and the result that it expects itself.
func TestSafeOutcomesPass(t *testing.T) {
	random := randtest.New(t)
	for range 3000 {
		h := Generate(random, 1)[0]
		var m Model
		for i, step := range h {
			if step.Recovery == nil {
				m.Commit(i, step.Statements)
				continue
			}
			outcome := Outcome{Tables: m.Tables(), Conflict: true}
			if want, ok := m.unobstructed(step.Recovery.Selected); ok {
				outcome = Outcome{Tables: want}
			}
			if v := m.Judge(*step.Recovery, outcome); v.Fault != "" {
				t.Fatalf("step %d of %+v: %s", i, h, v.Fault)
			}
		}
	}
}

func TestShrinkLeavesOnlyTheCause(t *testing.T) {
	cause := Statement{Kind: Insert, Row: Row{keys + 1}}
	h := append(Generate(randtest.New(t), 1)[0], commit(cause, cause))
	h = Shrink(h, func(candidates []History) (failed []bool) {
		for _, c := range candidates {
			failed = append(failed, slices.Contains(c[len(c)-1].Statements, cause))
		}
		return failed
	})
	if len(h.positions()) != 1 || h[len(h)-1].Statements[0] != cause {
		t.Errorf("the result is %+v", h)
	}
}
