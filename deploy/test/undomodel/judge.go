package undomodel

import (
	"fmt"
	"slices"
)

// Outcome is what a recovery did to one history.
type Outcome struct {
	Tables   Tables
	Conflict bool // it reported a conflict, or failed
}

// Verdict is the model's judgement of an outcome.
type Verdict struct {
	Fault        string // why the outcome is wrong; empty if it is not
	Unobstructed bool   // nothing stood in the way, so a conflict was needless
	Ambiguous    bool   // rows with equal values allow several explanations, so the model cannot continue
}

// Judge checks the outcome of a recovery, and adopts it.
func (m *Model) Judge(r Recovery, o Outcome) (v Verdict) {
	if want, ok := m.unobstructed(r.Selected); ok {
		v.Unobstructed = true
		if !o.Conflict && !o.Tables.Equal(want) {
			v.Fault = fmt.Sprintf("the tables went from %v to %v without a conflict, want %v", m.Tables(), o.Tables, want)
			return v
		}
	}
	if o.Conflict && !r.SkipConflicts && !o.Tables.Equal(m.Tables()) {
		v.Fault = fmt.Sprintf("a recovery that failed changed the tables from %v to %v", m.Tables(), o.Tables)
		return v
	}
	s := search{Model: m, selected: r.Selected, observed: o.Tables, assigned: map[*life]state{}}
	s.assign(Parent, 0)
	if len(s.found) == 0 {
		v.Fault = fmt.Sprintf("nothing explains how the tables went from %v to %v", m.Tables(), o.Tables)
		return v
	}
	v.Ambiguous = len(s.found) > 1
	for i, l := range m.lives {
		l.revert(r.Selected, s.found[0][i])
	}
	for _, l := range m.lives {
		if l.now.exists() {
			m.store(l, m.row(l))
		}
	}
	m.recovered = true
	return v
}

// unobstructed returns the tables after a complete undo, if no other transaction touched a row after a selected one, the
// result meets the constraints, and this is the first recovery.
func (m *Model) unobstructed(selected []int) (_ Tables, ok bool) {
	if m.recovered {
		return Tables{}, false
	}
	var after Model
	for _, l := range m.lives {
		for i := 1; i < len(l.touched); i++ {
			if slices.Contains(selected, l.touched[i-1]) && !slices.Contains(selected, l.touched[i]) {
				return Tables{}, false
			}
		}
		reverted := &life{table: l.table, now: l.now}
		for i := range l.now {
			if writes := l.revertible(selected, i); len(writes) > 0 {
				reverted.now[i] = writes[0].before
			}
		}
		after.lives = append(after.lives, reverted)
	}
	var taken [tableCount][keys + 1]bool
	for i, l := range after.lives {
		if !l.now.exists() {
			continue
		}
		if taken[l.table][l.now[keyColumn]] || (l.table == Child && !m.keepsParent(&after, i)) {
			return Tables{}, false
		}
		taken[l.table][l.now[keyColumn]] = true
	}
	return after.Tables(), true
}

// keepsParent reports whether a child's parent exists after an undo, and has always had the same key. An undo does not
// cascade, so any change of that key may be an obstacle.
func (m *Model) keepsParent(after *Model, child int) bool {
	parent := after.lives[child].now[parentColumn]
	return after.lives[parent].now.exists() && len(m.lives[parent].writes[keyColumn]) == 0
}

// revertible returns the latest writes of an element that no write of another transaction covers, oldest first.
func (l *life) revertible(selected []int, element int) []write {
	writes := l.writes[element]
	n := len(writes)
	for n > 0 && (writes[n-1].undone || slices.Contains(selected, writes[n-1].step)) {
		n--
	}
	return writes[n:]
}

// mayHave reports whether an element may have a value after an undo.
func (l *life) mayHave(selected []int, element, value int) bool {
	return l.now[element] == value || slices.ContainsFunc(l.revertible(selected, element), func(w write) bool { return w.before == value })
}

func (l *life) mayHaveValues(selected []int, s state) bool {
	for column := range existence {
		if !l.mayHave(selected, column, s[column]) {
			return false
		}
	}
	return true
}

// mayBeAbsent reports whether a row may be missing after an undo. If it exists, a selected transaction must have inserted
// it, and its values must be those of that insertion but for revertible writes.
func (l *life) mayBeAbsent(selected []int) bool {
	if !l.now.exists() {
		return true
	}
	return slices.ContainsFunc(l.revertible(selected, existence), func(w write) bool {
		return w.before == 0 && l.mayHaveValues(selected, l.after(w.step))
	})
}

// after returns the state just after a step.
func (l *life) after(step int) state {
	s := l.now
	for i, writes := range l.writes {
		if j := slices.IndexFunc(writes, func(w write) bool { return w.step > step }); j >= 0 {
			s[i] = writes[j].before
		}
	}
	return s
}

// revert adopts the state after an undo, and marks the writes that it may have taken back.
func (l *life) revert(selected []int, next state) {
	for element := range next {
		undone := !next.exists() && element != existence
		writes := l.revertible(selected, element)
		for i := range writes {
			undone = undone || writes[i].before == next[element]
			writes[i].undone = writes[i].undone || undone
		}
	}
	l.now = next
}

// search finds the ways to give each observed row an identity.
type search struct {
	*Model
	selected []int
	observed Tables
	assigned map[*life]state
	found    [][]state // each has the states of all lives
}

// assign tries all identities for the observed rows from one on.
func (s *search) assign(table Table, index int) {
	switch {
	case table == tableCount:
		s.finish()
		return
	case index == len(s.observed[table]):
		s.assign(table+1, 0)
		return
	}
	for _, l := range s.lives {
		if _, taken := s.assigned[l]; taken || l.table != table {
			continue
		}
		if next, ok := s.explain(l, s.observed[table][index]); ok {
			s.assigned[l] = next
			s.assign(table, index+1)
			delete(s.assigned, l)
		}
	}
}

// explain returns the state in which a life is an observed row, if it may have that.
func (s *search) explain(l *life, r Row) (_ state, ok bool) {
	next := state{r[0], r[1], r[2], 1}
	if !l.mayHave(s.selected, existence, 1) {
		return next, false
	}
	if l.table == Parent {
		return next, l.mayHaveValues(s.selected, next)
	}
	holder := slices.IndexFunc(s.lives, func(p *life) bool { return p.table == Parent && s.assigned[p][keyColumn] == r[parentColumn] })
	if holder < 0 {
		return next, false
	}
	next[parentColumn] = holder
	// The child's own parent must hold the key, or else a row with the values of that parent.
	for i, parent := range s.lives {
		own := next
		own[parentColumn] = i
		if l.mayHaveValues(s.selected, own) && (i == holder || parent.hasHad(s.assigned[s.lives[holder]])) {
			return next, true
		}
	}
	return next, false
}

// hasHad reports whether a parent had some values after any transaction.
func (l *life) hasHad(s state) bool {
	return slices.Contains(l.stored, Row(s[:existence]))
}

func (s *search) finish() {
	var states []state
	for _, l := range s.lives {
		next, present := s.assigned[l]
		if !present {
			if !l.mayBeAbsent(s.selected) {
				return
			}
			next = l.now
			next[existence] = 0
		}
		states = append(states, next)
	}
	s.found = append(s.found, states)
}
