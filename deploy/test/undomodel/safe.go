package undomodel

// This file finds the explanations of an undo: the states of all lives that the rule "safe" allows, and that give the
// observed tables.

import "slices"

// selection is the steps that an undo takes back.
type selection []int

func (s selection) has(step int) bool { return slices.Contains(s, step) }

// undo is an undo that has committed, while it is judged.
type undo struct {
	*Model
	selected selection // without the transactions that it left out
	observed Tables
	report   Report
}

// top returns the latest writes that all meet a condition, oldest first.
func top(writes []write, condition func(write) bool) []write {
	n := len(writes)
	for n > 0 && condition(writes[n-1]) {
		n--
	}
	return writes[n:]
}

// revertible returns the writes of an element that an undo may take back.
func (l *life) revertible(selected selection, element int) []write {
	return top(l.writes[element], func(w write) bool { return w.perhapsUndone || selected.has(w.step) })
}

// mayHave reports whether an element may have a value after an undo.
func (l *life) mayHave(selected selection, element, value int) bool {
	return l.now[element] == value || slices.ContainsFunc(l.revertible(selected, element), func(w write) bool { return w.before == value })
}

func (l *life) mayHaveState(selected selection, s state) bool {
	for element, value := range s {
		if !l.mayHave(selected, element, value) {
			return false
		}
	}
	return true
}

// mayBeAbsent reports whether a row may be missing after an undo. If it exists, a selected transaction must have inserted
// it, and no other one may have updated or renewed it since.
func (u *undo) mayBeAbsent(l *life) bool {
	if !l.now.exists() {
		return true
	}
	writes := l.revertible(u.selected, existence)
	if len(writes) == 0 {
		return false
	}
	insertion := writes[len(writes)-1]
	renewedSince := func(step int) bool {
		return step > insertion.step && !u.selected.has(step) && !slices.Contains(u.attempted, step)
	}
	if slices.ContainsFunc(l.renewed, renewedSince) {
		return false
	}
	return !slices.ContainsFunc(slices.Concat(l.writes[:existence]...), func(w write) bool {
		return w.step > insertion.step && !w.migration && !w.perhapsUndone && !u.selected.has(w.step)
	})
}

func (u *undo) explanations() [][]state {
	s := search{undo: u, assigned: map[*life]state{}}
	s.assign(Parent, 0)
	return s.found
}

// search finds the ways to give each observed row an identity.
type search struct {
	*undo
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
	own := next
	if r[migratedColumn] == null && l.lastStored()[migratedColumn] == null && s.report.Unfilled[l.table] {
		own[migratedColumn] = l.now[migratedColumn] // the report admits that the row still lacks a dropped value
	}
	if l.table == Parent {
		return next, l.mayHaveState(s.selected, own)
	}
	holder := slices.IndexFunc(s.lives, func(p *life) bool { return p.table == Parent && s.assigned[p][keyColumn] == r[parentColumn] })
	if holder < 0 {
		return next, false
	}
	next[parentColumn] = holder
	// The child's own parent must hold the key, or else a row with the values of that parent.
	for i, parent := range s.lives {
		own[parentColumn] = i
		if l.mayHaveState(s.selected, own) && (i == holder || parent.hasHad(s.assigned[s.lives[holder]])) {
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
			if !s.mayBeAbsent(l) {
				return
			}
			next = l.now
			next[existence] = 0
		}
		states = append(states, next)
	}
	s.found = append(s.found, states)
}
