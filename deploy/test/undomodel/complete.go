package undomodel

// This file checks an explanation of an undo by the rule "complete". A selected write is due if no other transaction's
// write covers it, and buried if one does. A due write must be undone, and a buried one reported.

import "slices"

func (l *life) due(selected selection, element int) []write {
	return top(l.writes[element], func(w write) bool { return selected.has(w.step) })
}

// without returns the state of a life without its due writes.
func (l *life) without(selected selection) state {
	s := l.now
	for element := range s {
		if due := l.due(selected, element); len(due) > 0 {
			s[element] = due[0].before
		}
	}
	return s
}

// omission returns a life that is neither undone nor reported in an explanation, or nil.
func (u *undo) omission(after []state) *life {
	for i, l := range u.lives {
		if !u.report.names(l) && !u.isUndone(after, i) {
			return l
		}
	}
	return nil
}

// isUndone reports whether nothing is left to undo in a life. There are five cases:
//
//   - The selected transactions inserted it. Nothing is left once it is gone, whoever deleted it.
//   - They inserted and deleted it, but another transaction renewed it in between. It returns as that one wrote it.
//   - It should have returned, or gone, and has not. That is right only if an equal row was written in place of a deleted one.
//   - Another transaction deleted it. The selected updates are lost with it, which must be reported.
//   - It exists. Each column must be undone, unless the report admits a partial merge.
func (u *undo) isUndone(after []state, identity int) bool {
	l, s := u.lives[identity], after[identity]
	switch {
	case !s.exists() && u.inserted(l):
		return true
	case !l.now.exists() && s.exists() && !l.without(u.selected).exists() && u.isAsRenewed(identity, s):
		return true
	case !slices.Contains(u.undoneValues(l, existence), s[existence]):
		return u.hasCounterpart(after, identity)
	case !s.exists():
		return !slices.ContainsFunc(l.writes[:existence], u.changes) || u.reinserted(l)
	case u.report.Unreverted[l.table]:
		return true
	}
	for column := range existence {
		if column == migratedColumn && u.report.Unfilled[l.table] {
			continue
		}
		matches := func(value int) bool {
			equalParent := l.table == Child && column == parentColumn && u.lives[value].hasHad(after[s[column]])
			return value == s[column] || equalParent
		}
		buried := l.writes[column][:len(l.writes[column])-len(l.revertible(u.selected, column))]
		if !slices.ContainsFunc(u.undoneValues(l, column), matches) || u.changes(buried) {
			return false
		}
	}
	return true
}

// isAsRenewed reports whether a transaction that is not selected renewed a life, and left it in a given state.
func (u *undo) isAsRenewed(identity int, s state) bool {
	return slices.ContainsFunc(u.lives[identity].renewed, func(step int) bool {
		return !u.selected.has(step) && u.before[step+1][identity] == s
	})
}

// inserted reports whether a life began in a transaction that this undo or an earlier one selected.
func (u *undo) inserted(l *life) bool {
	writes := l.writes[existence]
	return len(writes) == 0 || u.selected.has(writes[0].step) || writes[0].perhapsUndone
}

// reinserted reports whether a selected transaction brought a life back.
func (u *undo) reinserted(l *life) bool {
	return slices.ContainsFunc(l.writes[existence], func(w write) bool { return w.after == 1 && u.selected.has(w.step) })
}

// undoneValues returns the values that an element may have once its due writes are undone.
func (u *undo) undoneValues(l *life, element int) []int {
	values := []int{l.without(u.selected)[element]}
	revertible := l.revertible(u.selected, element)
	for _, w := range revertible[:len(revertible)-len(l.due(u.selected, element))] {
		values = append(values, w.before)
	}
	return values
}

// changes reports whether the selected updates among some writes have a net effect, of which no earlier undo has told.
// They have none in a column that was dropped afterwards, or if they only canceled a selected conversion.
func (u *undo) changes(writes []write) bool {
	if u.cancelEachOther(writes) {
		return false
	}
	difference := 0
	told := false
	for _, w := range writes {
		switch {
		case w.after == null:
			difference = 0
		case u.selected.has(w.step) && !w.migration:
			told = told || slices.Contains(u.attempted, w.step)
			difference += w.after - w.before
		}
	}
	return difference != 0 && !told
}

// cancelEachOther reports whether the selected ones among some writes are consecutive, and end with the value that they found.
func (u *undo) cancelEachOther(writes []write) bool {
	isSelected := func(w write) bool { return u.selected.has(w.step) }
	later := top(writes, func(w write) bool { return !isSelected(w) })
	writes = writes[:len(writes)-len(later)]
	run := top(writes, isSelected)
	if len(run) == 0 || slices.ContainsFunc(writes[:len(writes)-len(run)], isSelected) {
		return false
	}
	return run[0].before == run[len(run)-1].after
}

// hasCounterpart reports whether a missing life has been written again as another one, or whether a life that stays
// replaces a missing one. Equal rows are two lives if their parents differ, or if a selected update or a migration lies
// between them. Even so, there is no need to exchange one for the other.
func (u *undo) hasCounterpart(after []state, identity int) bool {
	var undone []state
	for _, l := range u.lives {
		undone = append(undone, l.without(u.selected))
	}
	replaces := func(newer, older int) bool {
		if u.lives[newer].table != u.lives[older].table || after[older].exists() || !undone[older].exists() {
			return false
		}
		if !undone[newer].exists() && !u.lives[newer].now.exists() && u.renewedWithoutColumn(newer, older) {
			return true
		}
		lost := u.row(undone, older)
		// Later migrations have changed the lost row, but not what was written in its place before them.
		onlyDeleted := Row(undone[older][:existence]) == Row(u.lives[older].now[:existence])
		if onlyDeleted && newer > older && u.replacedAtOnce(newer, older) {
			return true
		}
		equalAfter := func(step int) bool {
			states := u.before[step+1]
			return newer < len(states) && states[newer].exists() && u.row(states, newer) == lost
		}
		writtenEqual := u.lives[newer].stored[0] == lost || slices.ContainsFunc(u.selected, equalAfter)
		return (newer > older && writtenEqual) || (after[newer].exists() && u.row(after, newer) == lost)
	}
	for other := range u.lives {
		if replaces(other, identity) || replaces(identity, other) {
			return true
		}
	}
	return false
}

// replacedAtOnce reports whether a life began with the last values of a deleted one, before any migration changed those.
func (u *undo) replacedAtOnce(newer, older int) bool {
	born := slices.IndexFunc(u.before, func(states []state) bool { return newer < len(states) })
	states := u.before[born]
	unchangedSince := u.row(states, older) == u.lives[older].lastStored()
	return unchangedSince && !states[older].exists() && u.row(states, older) == u.row(states, newer)
}

// renewedWithoutColumn reports whether one selected transaction dropped a column, and replaced a life with one that is equal
// in all other columns. No committed value tells the two apart, so whoever deleted the newer one has deleted the older one.
// Neither may have a selected update, whose loss would have to be reported.
func (u *undo) renewedWithoutColumn(newer, older int) bool {
	step := slices.IndexFunc(u.before, func(states []state) bool { return newer < len(states) }) - 1
	before, after := u.before[step], u.before[step+1]
	if !u.selected.has(step) || older >= len(before) || !before[older].exists() || before[older][migratedColumn] == null {
		return false
	}
	for _, identity := range []int{older, newer} {
		if slices.ContainsFunc(u.lives[identity].writes[:existence], u.changes) {
			return false
		}
	}
	remaining := u.row(before, older)
	remaining[migratedColumn] = null
	return !after[older].exists() && u.row(after, newer) == remaining
}
