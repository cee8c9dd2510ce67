package undomodel

// This file judges the outcome of a recovery by the three rules of the package comment.

import (
	"fmt"
	"slices"
)

// Outcome is what a recovery did to one history.
type Outcome struct {
	Tables   Tables
	Dropped  [tableCount]bool // the table lacks the column that DropColumn drops
	Conflict bool             // it reported a conflict, or failed
	Failed   bool             // its exit code was not 0
	Report   *Report          // nil: any row may have been merged in part, or be the conflict
}

// Report is what a recovery admits not to have done.
type Report struct {
	Rows         [tableCount][]int // the keys of the rows that it left alone, or anyKey
	Unreverted   [tableCount]bool  // it merged some rows only in part
	Unfilled     [tableCount]bool  // some rows lack their values in a column that was dropped
	Transactions []int             // the selected steps that it left out
}

const anyKey = 0

// report returns the outcome's report, or else the one that admits most.
func (o Outcome) report() Report {
	if o.Report != nil {
		return *o.Report
	}
	r := Report{Unreverted: [tableCount]bool{true, true}}
	if o.Conflict {
		r.Rows = [tableCount][]int{{anyKey}, {anyKey}}
	}
	return r
}

// names reports whether a life may be among the rows that were left alone.
func (r Report) names(l *life) bool {
	return slices.ContainsFunc(r.Rows[l.table], func(key int) bool {
		return key == anyKey || slices.ContainsFunc(l.stored, func(r Row) bool { return r[keyColumn] == key })
	})
}

// Verdict is the model's judgement of an outcome.
type Verdict struct {
	Fault        string // why the outcome is wrong; empty if it is not
	Unobstructed bool   // there was something to do and nothing in the way, so a conflict was needless
	Ambiguous    bool   // rows with equal values or keys allow several explanations, so the model cannot continue
}

// Judge checks the outcome of a recovery, and adopts it.
func (m *Model) Judge(r Recovery, o Outcome) (v Verdict) {
	m.beginStep()
	before := m.Tables()
	want, unobstructed := m.unobstructed(r)
	v.Unobstructed = unobstructed && !want.Equal(before)
	mergedInPart := !m.Plain() && o.Report != nil && slices.Contains(o.Report.Unreverted[:], true)
	switch {
	case o.Failed || (o.Conflict && r.stopsAtConflict()):
		if !o.Tables.Equal(before) {
			v.Fault = "the recovery failed, but wrote"
		}
	case unobstructed && !o.Conflict && !mergedInPart && !o.Tables.Equal(want):
		v.Fault = fmt.Sprint("nothing was in the way of ", want)
	case len(r.Append) > 0:
		v.Fault = m.judgeAppend(r, o)
	default:
		v.Fault, v.Ambiguous = m.judgeUndo(r, o)
	}
	if v.Fault != "" {
		v.Fault += fmt.Sprintf(": the tables went from %v to %v", before, o.Tables)
	}
	v.Ambiguous = v.Ambiguous || o.Tables.repeatsKey()
	return v
}

// judgeUndo judges an undo that has committed. The rescue of a dropped table counts as the undo of the drop.
func (m *Model) judgeUndo(r Recovery, o Outcome) (fault string, ambiguous bool) {
	u := &undo{Model: m, observed: o.Tables, report: o.report()}
	u.selected = slices.DeleteFunc(slices.Clone(r.Selected), func(step int) bool { return slices.Contains(u.report.Transactions, step) })
	if r.SkipTransactions { // nothing excuses half of a transaction
		u.report.Unreverted = [tableCount]bool{}
		u.report.Rows = [tableCount][]int{}
	}
	explanations := u.explanations()
	if len(explanations) == 0 {
		return "nothing explains the rows", false
	}
	omitted := u.omission(explanations[0])
	explanations = slices.DeleteFunc(explanations, func(states []state) bool { return u.omission(states) != nil })
	if len(explanations) == 0 {
		return fmt.Sprintf("%s %v is neither undone nor reported", omitted.table, omitted.lastStored()), false
	}
	for _, step := range u.report.Transactions {
		_, possible := m.unobstructed(Recovery{Selected: append(slices.Clone(u.selected), step)})
		if possible && m.Plain() {
			return fmt.Sprintf("nothing was in the way of transaction %d", step), false
		}
	}
	_, unobstructed := m.unobstructed(r)
	idle := o.Tables.Equal(m.Tables()) // it need not have left a mark
	m.obstructed = m.obstructed || !unobstructed || o.Conflict || idle || m.RowByRow
	m.unusual = true
	u.adopt(explanations[0], o.Dropped)
	return "", len(explanations) > 1
}

// unobstructed returns the one right result of a recovery, if nothing stands in its way, or stood in that of an earlier one.
func (m *Model) unobstructed(r Recovery) (_ Tables, ok bool) {
	var after []state
	if len(r.Append) > 0 {
		after, ok = m.afterAppend(r)
	} else {
		after, ok = m.afterUndo(r.Selected)
	}
	if !ok || m.obstructed {
		return Tables{}, false
	}
	for i, s := range after {
		if m.lives[i].table != Child || !s.exists() {
			continue
		}
		// A recovery does not cascade, so any change of the parent's key may be an obstacle.
		parent := s[parentColumn]
		if !after[parent].exists() || m.lives[parent].hasHadOtherKey() {
			return Tables{}, false
		}
	}
	tables := m.tablesOf(after)
	return tables, !tables.repeatsKey()
}

func (l *life) hasHadOtherKey() bool {
	return slices.ContainsFunc(l.stored, func(r Row) bool { return r[keyColumn] != l.now[keyColumn] })
}

// afterUndo returns the states after a complete undo, if no other transaction touched a row after a selected one.
func (m *Model) afterUndo(selected selection) (after []state, ok bool) {
	for _, l := range m.lives {
		for i := 1; i < len(l.touched); i++ {
			if selected.has(l.touched[i-1]) && !selected.has(l.touched[i]) {
				return nil, false
			}
		}
		after = append(after, l.without(slices.Concat(selected, m.attempted)))
	}
	return after, true
}
