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

func undoOf(selected ...int) Step {
	return Step{Recovery: &Recovery{Selected: selected, Merge: true, SkipConflicts: true}}
}

// example is a history that ends with a recovery, a wrong outcome of that, and a right one.
type example struct {
	history      History
	earlier      Outcome // of the recovery before, if there is one
	wrong, right Tables
}

// releasedFaults are examples whose wrong outcomes a release gives.
var releasedFaults = map[string]map[string]example{"0.4": faultsOf04, "0.5": faultsOf05}

var faultsOf04 = map[string]example{
	"a reload between two accidents": {
		history: History{
			commit(insert(Parent, Row{1, 2, 0})),
			commit(updateParents(1, 0)),
			commit(Statement{Kind: Truncate}, insert(Parent, Row{1, 0, 1})),
			commit(updateParents(2, 2)),
			undoOf(1, 3),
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
			undoOf(1),
		},
		wrong: Tables{{{1, 1, 0}, {4, 2, 0}}},
		right: Tables{{{1, 2, 0}, {4, 1, 0}}},
	},
}

var faultsOf05 = map[string]example{
	"a stranger with the same number": {
		history: History{
			{Statements: []Statement{insert(Parent, Row{2, 0, 1})}, Layouts: [tableCount]Layout{Numbered}},
			commit(Statement{Kind: Recreate}, insert(Parent, Row{2, 1, 1})),
			commit(updateParents(2, 0)),
			{Recovery: &Recovery{Selected: []int{1}, Merge: true, EmptyNewTables: true}},
		},
		wrong: Tables{{{2, 0, 0}}},
		right: Tables{{{2, 1, 0}}},
	},
	"a row that an undo counted as returned": {
		history: History{
			commit(insert(Parent, Row{1, 0, 0}), insert(Parent, Row{2, 0, 0})),
			commit(Statement{Kind: Truncate}),
			commit(insert(Parent, Row{1, 0, 0})),
			undoOf(1),
			undoOf(2),
		},
		earlier: Outcome{Tables: Tables{{{1, 0, 0}, {2, 0, 0}}}},
		wrong:   Tables{{{2, 0, 0}}},
		right:   Tables{{{1, 0, 0}, {2, 0, 0}}},
	},
	"a row that returned before its column": {
		history: History{
			commit(insert(Parent, Row{1, 0, 2})),
			commit(Statement{Kind: Delete}),
			commit(Statement{Kind: DropColumn}),
			undoOf(1),
			undoOf(2),
		},
		earlier: Outcome{Tables: Tables{{{1, 0, null}}}, Dropped: [tableCount]bool{true}},
		wrong:   Tables{{{1, 0, null}}},
		right:   Tables{{{1, 0, 2}}},
	},
	"a row that missed a conversion": {
		history: History{
			commit(insert(Parent, Row{1, 2, 1}), insert(Parent, Row{2, 2, 2})),
			commit(Statement{Kind: Delete, Row: Row{2}}),
			commit(Statement{Kind: Convert, Value: 1}),
			undoOf(1),
		},
		wrong: Tables{{{1, 2, 2}, {2, 2, 2}}},
		right: Tables{{{1, 2, 2}, {2, 2, 0}}},
	},
	"an update that changed nothing": {
		history: History{commit(insert(Parent, Row{1, 0, 0})), commit(updateParents(1, 1)), commit(updateParents(1, 1)), undoOf(1)},
		wrong:   Tables{{{1, 0, 0}}},
		right:   Tables{{{1, 1, 0}}},
	},
	"an appended row that had only moved": {
		history: History{
			{Statements: []Statement{insert(Parent, Row{1, 0, 0}), insert(Child, Row{1, 1, 0})}, Layouts: [tableCount]Layout{Child: PartitionedByKey}},
			commit(Statement{Kind: Update, Table: Child, Row: Row{1}, Column: keyColumn, Value: 3}),
			{Recovery: &Recovery{Selected: []int{1}, Rescue: true, Append: []Table{Child}}},
		},
		wrong: Tables{{{1, 0, 0}}, {{1, 1, 0}, {3, 1, 0}}},
		right: Tables{{{1, 0, 0}}, {{3, 1, 0}}},
	},
}

var otherExamples = map[string]example{
	"an update that did not cancel a conversion": {
		history: convertedAndUpdated(2),
		wrong:   Tables{{{1, 0, 1}}},
		right:   Tables{{{1, 0, 1}}},
	},
	"a row that a stranger replaced before its column was dropped": {
		history: reloadedAndDropped(Row{1, 2, 0}),
	},
	"half of a transaction": {
		history: History{
			commit(insert(Parent, Row{1, 0, 0})),
			commit(updateParents(1, 1), insert(Parent, Row{2, 0, 0})),
			commit(Statement{Kind: Update, Row: Row{1}, Column: 1, Value: 2}),
			{Recovery: &Recovery{Selected: []int{1}, SkipTransactions: true}},
		},
		wrong: Tables{{{1, 2, 0}}},
		right: Tables{{{1, 2, 0}, {2, 0, 0}}},
	},
	"a later write that changed back": {
		history: History{
			commit(insert(Parent, Row{1, 2, 2})),
			commit(updateParents(1, 0), updateParents(2, 0)),
			commit(updateParents(1, 1)),
			commit(updateParents(1, 0)),
			undoOf(1),
		},
		wrong: Tables{{{1, 2, 2}}},
		right: Tables{{{1, 0, 2}}},
	},
	"an inserted row that was updated": {
		history: History{commit(), commit(insert(Parent, Row{1, 0, 0})), commit(updateParents(1, 1)), undoOf(1)},
		right:   Tables{{{1, 1, 0}}},
	},
	"an inserted row that another transaction renewed": {
		history: History{
			commit(),
			commit(insert(Parent, Row{1, 0, 0})),
			commit(Statement{Kind: Delete}, insert(Parent, Row{1, 0, 0})),
			undoOf(1),
		},
		right: Tables{{{1, 0, 0}}},
	},
	"a row that an undo counted as gone": {
		history: History{commit(), commit(insert(Parent, Row{1, 0, 0})), commit(Statement{Kind: Delete}), undoOf(1), undoOf(2)},
		wrong:   Tables{{{1, 0, 0}}},
	},
	"a parent that returned with equal values": {
		history: History{
			commit(insert(Parent, Row{1, 0, 0}), insert(Child, Row{1, 1, 0})),
			commit(Statement{Kind: Delete}),
			commit(insert(Parent, Row{1, 0, 0})),
			undoOf(1),
		},
		right: Tables{{{1, 0, 0}}, {{1, 1, 0}}},
	},
	"a part without a conflict": {
		history: History{commit(insert(Parent, Row{1, 0, 0}), insert(Parent, Row{2, 0, 0})), commit(Statement{Kind: Delete}), undoOf(1)},
		wrong:   Tables{{{1, 0, 0}}},
		right:   Tables{{{1, 0, 0}, {2, 0, 0}}},
	},
}

// judge returns the verdict on tables whose report admits either nothing, or conflicts in all rows.
func (e example) judge(tables Tables, conflict bool) Verdict {
	var m Model
	m.Create(e.history[0].Layouts)
	last := len(e.history) - 1
	for i, step := range e.history[:last] {
		if step.Recovery == nil {
			m.Commit(i, step.Statements)
		} else if v := m.Judge(*step.Recovery, e.earlier); v.Fault != "" {
			return v
		}
	}
	r := *e.history[last].Recovery
	var report Report
	if conflict {
		report.Rows = [tableCount][]int{{anyKey}, {anyKey}}
	}
	if conflict && r.SkipTransactions {
		report.Transactions = r.Selected
	}
	return m.Judge(r, Outcome{Tables: tables, Conflict: conflict, Report: &report})
}

func TestExamples(t *testing.T) {
	for _, examples := range []map[string]example{faultsOf04, faultsOf05, otherExamples} {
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

// convertedAndUpdated undoes a conversion from 0 to 1 and an update to a value, which another transaction has overwritten.
func convertedAndUpdated(value int) History {
	return History{
		commit(insert(Parent, Row{1, 0, 0})),
		commit(Statement{Kind: Convert}),
		commit(updateParents(migratedColumn, value)),
		commit(updateParents(migratedColumn, 1)),
		undoOf(1, 2),
	}
}

// reloadedAndDropped undoes a transaction that replaced (1, 0, 0) and dropped a column. Another one has deleted the loaded row.
func reloadedAndDropped(loaded Row) History {
	return History{
		commit(insert(Parent, Row{1, 0, 0})),
		commit(Statement{Kind: Truncate}, insert(Parent, loaded), Statement{Kind: DropColumn}),
		commit(Statement{Kind: Delete}),
		undoOf(1),
	}
}

// completeExamples have right outcomes about which a report need say nothing.
var completeExamples = map[string]example{
	"an update that canceled a conversion": {
		history: convertedAndUpdated(0),
		right:   Tables{{{1, 0, 1}}},
	},
	"a row that was renewed before its column was dropped stays deleted": {
		history: reloadedAndDropped(Row{1, 0, 0}),
	},
	"a renewed row returns": {
		history: History{
			commit(),
			commit(insert(Parent, Row{1, 0, 0})),
			commit(Statement{Kind: Delete}, insert(Parent, Row{1, 0, 0})),
			commit(Statement{Kind: Delete}),
			undoOf(1, 3),
		},
		right: Tables{{{1, 0, 0}}},
	},
	"a child that was written again stays deleted after a migration": {
		history: History{
			commit(insert(Parent, Row{1, 0, 0}), insert(Child, Row{1, 1, 0})),
			commit(Statement{Kind: Delete}, insert(Parent, Row{1, 2, 0}), insert(Child, Row{1, 1, 0})),
			commit(Statement{Kind: Renumber, Table: Child}, Statement{Kind: Delete, Table: Child}),
			undoOf(1),
		},
		right: Tables{{{1, 0, 0}}},
	},
}

func TestCompleteOutcomesPass(t *testing.T) {
	for name, e := range completeExamples {
		if v := e.judge(e.right, false); v.Fault != "" {
			t.Errorf("%s: %s", name, v.Fault)
		}
	}
}

// The model must accept a refusal, and the result that it expects itself.
func TestSafeOutcomesPass(t *testing.T) {
	random := randtest.New(t)
	for range 3000 {
		h := GenerateBatch(random, oneOf(random, Themes...), oneOf(random, Stop, SkipConflicts), 1)[0]
		var m Model
		m.Create(h[0].Layouts)
		for i, step := range h {
			if step.Recovery == nil {
				m.Commit(i, step.Statements)
				continue
			}
			outcome := Outcome{Tables: m.Tables(), Conflict: true}
			if want, ok := m.unobstructed(*step.Recovery); ok {
				outcome = Outcome{Tables: want}
			}
			v := m.Judge(*step.Recovery, outcome)
			if v.Fault != "" {
				t.Fatalf("step %d of %+v: %s", i, h, v.Fault)
			}
			if v.Ambiguous {
				break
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
