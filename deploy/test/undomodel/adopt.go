package undomodel

// This file continues a history after an undo. It removes the writes that were taken back, so that the next undo is
// judged as if they had never happened.

import "slices"

// adopt gives the lives their states after the undo. dropped is Outcome.Dropped.
func (u *undo) adopt(after []state, dropped [tableCount]bool) {
	var replacements []bool
	for i := range u.lives {
		replacements = append(replacements, u.hasCounterpart(after, i))
	}
	for i, l := range u.lives {
		if l.now.exists() && after[i].exists() && !u.report.names(l) && !u.RowByRow {
			l.settleReturns(u.selected)
		}
		if !after[i].exists() && !u.report.names(l) && !u.RowByRow && !replacements[i] {
			l.settleRemoval(u.selected)
		}
		next := after[i]
		switch {
		case l.now.exists() && !next.exists(): // its updates went with its insertion
			next = l.asInserted(u.selected)
		case !next.exists() && u.definitions[l.table].dropped && !dropped[l.table]: // it may now return only with its value
			if due := l.due(u.selected, migratedColumn); len(due) > 0 {
				next[migratedColumn] = due[len(due)-1].before
			}
		}
		for element, value := range next {
			l.revert(u.selected, element, value, next.exists())
		}
		l.touched = slices.DeleteFunc(l.touched, u.selected.has)
	}
	for i, l := range u.lives {
		if l.now.exists() {
			u.store(l, u.row(after, i))
		}
	}
	for table := range tableCount {
		u.definitions[table].dropped = dropped[table]
	}
	u.attempted = append(u.attempted, u.selected...)
}

// settleReturns handles a row that selected transactions deleted, and that another one inserted again. The undo has
// counted it as returned, so it no longer owes its existence to that insertion: both writes are removed.
func (l *life) settleReturns(selected selection) {
	writes := l.writes[existence]
	last := len(writes) - 1
	if selected.has(writes[last].step) {
		return
	}
	run := top(writes[:last], func(w write) bool { return w.perhapsUndone || selected.has(w.step) })
	if len(run) > 0 && run[0].before == 1 && selected.has(run[0].step) {
		l.writes[existence] = writes[:last-len(run)]
	}
}

// settleRemoval handles a row that a selected transaction inserted, and that another one deleted. The undo has counted it
// as gone, so no undo of that deletion may bring it back: both writes are removed.
func (l *life) settleRemoval(selected selection) {
	writes := l.writes[existence]
	if len(writes) == 2 && selected.has(writes[0].step) && !selected.has(writes[1].step) && len(l.renewed) == 0 {
		l.writes[existence] = nil
	}
}

// asInserted returns the state of a life just before its last insertion, as far as its later writes are revertible.
func (l *life) asInserted(selected selection) state {
	insertion := l.writes[existence][len(l.writes[existence])-1]
	s := l.now
	for element := range s {
		later := top(l.revertible(selected, element), func(w write) bool { return w.step >= insertion.step })
		if len(later) > 0 {
			s[element] = later[0].before
		}
	}
	return s
}

// revert gives an element its value after an undo. The writes that had to be taken back for that are removed. Further
// ones are perhaps undone if they lead to the same value, or if the row is not there to show its columns.
func (l *life) revert(selected selection, element, value int, exists bool) {
	for l.now[element] != value && l.mayHave(selected, element, value) {
		last := len(l.writes[element]) - 1
		l.now[element] = l.writes[element][last].before
		l.writes[element] = l.writes[element][:last]
	}
	l.now[element] = value // it still differs for a child that now has an equal parent
	for i, w := range l.writes[element] {
		if w.before == w.after && selected.has(w.step) { // there is nothing to take back, whatever covers it
			l.writes[element][i].perhapsUndone = true
		}
	}
	perhaps := !exists && element != existence
	writes := l.revertible(selected, element)
	for i := range writes {
		perhaps = perhaps || writes[i].before == value
		writes[i].perhapsUndone = writes[i].perhapsUndone || perhaps
	}
}
