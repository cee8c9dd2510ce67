package rowlife

import (
	"slices"

	"everpage/cmd/rows/life/undomark"
)

// This file turns a life into a ledger: a stack of writes for each element of the row. An element is a column, or the
// row's existence. An undo pops nothing. It marks writes as canceled, so that they count again if it is undone itself:
//
//	X: credit = 0, U: undo of X             X is canceled, U only cancels, and no write stands
//	X: credit = 0, U: undo of X, undo of U  U is canceled, so X stands again
//
// An undo names the transactions that it was to revert. It is whole if it left nothing out, and otherwise partial.

// write is what an event did to one element of a row.
type write struct {
	*Event
	canceledBy  *write // the write of the undo that took it back, or nil
	onlyCancels bool   // an undo only canceled other writes with it
}

// inEffect reports whether no undo has canceled the write. An undo that is canceled itself cancels nothing.
func (w *write) inEffect() bool { return w.canceledBy == nil || !w.canceledBy.inEffect() }

// stack is the writes to one element of a row, oldest first.
type stack []*write

// standing returns the writes that make up the present value.
func (s stack) standing() (list stack) {
	for _, w := range s {
		if w.inEffect() && !w.onlyCancels {
			list = append(list, w)
		}
	}
	return list
}

// revertibleBy returns the writes that an undo can revert, newest first: those that it names, down to one that it does not.
//
// It looks past canceled writes, and past those that only cancel and that the undo does not name. But if the undo
// reverts an earlier undo, the writes which that had canceled are revived, and count like any other.
func (s stack) revertibleBy(undo *undomark.Mark) (list stack) {
	for _, w := range slices.Backward(s) {
		revived := w.canceledBy != nil && slices.Contains(list, w.canceledBy)
		switch {
		case !w.inEffect() && !revived:
		case w.namedBy(undo):
			list = append(list, w)
		case !w.onlyCancels:
			return list
		}
	}
	return list
}

// revert pushes the write of an undo. restores tests whether that gave the element the value from before an event.
//
// If it restored no such value, it added a difference back, or also reverted transactions from before the life's first
// event. The selected writes that it names then count as undone, but its own stands like any other transaction's.
func (s stack) revert(e *Event, restores func(*Event) bool) stack {
	own := &write{Event: e}
	top := s.revertibleBy(e.Undo)
	for len(top) > 0 && !restores(top[len(top)-1].Event) {
		top = top[:len(top)-1]
	}
	for _, w := range top {
		w.canceledBy = own
	}
	own.onlyCancels = len(top) > 0
	if !own.onlyCancels {
		s.cancelNamed(own)
	}
	return append(s, own)
}

// revertColumn is revert for a column. A whole undo has dealt with all selected writes that it names. If the restored
// value does not account for them, its own write stands, so that the top standing write always has the present value.
func (s stack) revertColumn(e *Event, restores func(*Event) bool) stack {
	s = s.revert(e, restores)
	if e.Undo.Whole && s.awaits(e.Undo) {
		own := s[len(s)-1]
		own.onlyCancels = false
		s.cancelNamed(own)
	}
	return s
}

// cancelNamed cancels the selected writes and the earlier undos that an undo names, wherever they are. It begins at the
// top, because canceling an undo revives the writes below it.
func (s stack) cancelNamed(undo *write) {
	for _, w := range slices.Backward(s) {
		if (w.Selected || w.IsUndo()) && w.inEffect() && w.namedBy(undo.Undo) {
			w.canceledBy = undo
		}
	}
}

// awaits reports whether the stack has a selected write that an undo names, and that is still in effect.
func (s stack) awaits(undo *undomark.Mark) bool {
	return slices.ContainsFunc(s, func(w *write) bool { return w.Selected && w.inEffect() && w.namedBy(undo) })
}

// ledger has the stacks of a row.
type ledger struct {
	existence     stack
	unknownLinks  stack // the events whose links are unknown
	columns       []stack
	hasNoOpUpdate bool // an update that changed no value stands
}

// newLedger enters the events of a life in order. An undo that is selected itself counts as an ordinary write.
func newLedger(life []Event, columns []Column) *ledger {
	l := &ledger{columns: make([]stack, len(columns))}
	for i := range life {
		e := &life[i]
		// A partial undo that may have written another row proves nothing about this one.
		if e.isUnselectedUndo() && (e.Undo.Whole || !e.IdentityUnknown) {
			l.addUndo(e, columns)
		} else {
			l.addWrite(e)
		}
		// An update may repeat a selected statement if it changed nothing, or a stamp and otherwise only generated
		// columns and those that selected events had changed.
		if !e.IsUndo() && e.MayRepeatSelected(columns, l.hasSelected) && !e.isUndoneIn(life) {
			l.addRepetition(e, columns)
		}
	}
	return l
}

// hasSelected reports whether a selected event has changed a column so far.
func (l *ledger) hasSelected(column int) bool {
	return slices.ContainsFunc(l.columns[column], func(w *write) bool { return w.Selected })
}

func (l *ledger) addWrite(e *Event) {
	if e.Kind != Update {
		l.existence = append(l.existence, &write{Event: e})
	}
	if e.IdentityUnknown {
		l.unknownLinks = append(l.unknownLinks, &write{Event: e})
	}
	for _, i := range e.Changed {
		l.columns[i] = append(l.columns[i], &write{Event: e})
	}
}

// addRepetition enters an update that MayRepeatSelected. Its author may have wanted some column to have the value that
// it had already, and nothing shows which, so it counts as a write on top of all standing ones. It cannot have meant a
// value that was lost with its column.
func (l *ledger) addRepetition(e *Event, columns []Column) {
	l.hasNoOpUpdate = l.hasNoOpUpdate || e.HasNoOpUpdate
	for i, s := range l.columns {
		if len(s.standing()) > 0 && !columns[i].Dropped && !slices.Contains(e.Changed, i) {
			l.columns[i] = append(s, &write{Event: e})
		}
	}
}

// addUndo enters an event of an earlier undo: first for the row's existence, then for its unknown links, then for each
// column. An undo that deleted the row, or that left nothing out, has also dealt with the selected writes to columns
// that it did not change. In the second case it counts as a write of the value that it kept.
func (l *ledger) addUndo(e *Event, columns []Column) {
	always := func(*Event) bool { return true }
	// Releases before 0.5 removed a row by overwriting it with the one whose key it had taken.
	overwrites := e.Kind == Update && l.removedBy(e.Undo) && !l.revertsUpdates(e)
	if e.Kind != Update || overwrites {
		l.existence = l.existence.revert(e, func(other *Event) bool { return other.Kind != e.Kind })
	}
	// An undo that removes a row although it names its deletion has reverted earlier transactions too. It may have restored
	// the row under the key from before those.
	wider := e.Kind == Delete && slices.ContainsFunc(l.existence.standing(), func(w *write) bool {
		return w.Selected && w.Kind == Delete && w.namedBy(e.Undo)
	})
	if e.IdentityUnknown || overwrites || wider {
		l.unknownLinks = append(l.unknownLinks, &write{Event: e})
	} else if len(l.unknownLinks.revertibleBy(e.Undo)) > 0 {
		l.unknownLinks = l.unknownLinks.revert(e, always)
	}
	for i, s := range l.columns {
		restores := func(other *Event) bool {
			return other.OldHashes != nil && e.NewHashes != nil && other.OldHashes[i] == e.NewHashes[i]
		}
		keptValue := e.Kind != Delete && e.Undo.Whole && s.awaits(e.Undo)
		switch {
		case columns[i].Dropped && len(s.revertibleBy(e.Undo)) > 0: // the lost value may equal the successor's default
			l.columns[i] = s.revertColumn(e, always)
		case slices.Contains(e.Changed, i), keptValue:
			l.columns[i] = s.revertColumn(e, restores)
		}
		if e.Kind == Delete {
			s.cancelNamed(l.existence[len(l.existence)-1])
		}
	}
}

// revertsUpdates reports whether a partial undo only gave columns the values from before updates that it names. It does that to an
// inserted row if another transaction deleted the row and wrote it again before those updates.
func (l *ledger) revertsUpdates(e *Event) bool {
	for _, i := range e.Changed {
		restored := func(w *write) bool { return w.OldHashes != nil && w.OldHashes[i] == e.NewHashes[i] }
		if !slices.ContainsFunc(l.columns[i].revertibleBy(e.Undo), restored) {
			return false
		}
	}
	return len(e.Changed) > 0 && !e.Undo.Whole
}

// removedBy reports whether the row did not exist before the events that an undo can revert.
func (l *ledger) removedBy(undo *undomark.Mark) bool {
	top := l.existence.revertibleBy(undo)
	return len(top) > 0 && top[len(top)-1].Kind == Insert
}

// RestoredHashes returns the hashes of the values with which an undo inserts a row, or nil if it does not. current are the
// hashes after the events, or before the deletion with which they end.
func RestoredHashes(life []Event, current []uint64, undo *undomark.Mark) []uint64 {
	l := newLedger(life, make([]Column, len(current)))
	if l.removedBy(undo) {
		return nil
	}
	hashes := slices.Clone(current)
	for i, s := range l.columns {
		if top := s.revertibleBy(undo); len(top) > 0 && top[len(top)-1].OldHashes != nil {
			hashes[i] = top[len(top)-1].OldHashes[i]
		}
	}
	return hashes
}

// HasUnknownLink reports whether a life has an unknown link that no undo has taken back. width is the number of columns.
func HasUnknownLink(life []Event, width int) bool {
	return len(newLedger(life, make([]Column, width)).unknownLinks.standing()) > 0
}
