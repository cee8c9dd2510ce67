package rowlife

import (
	"bytes"
	"slices"

	"everpage/cmd/rows/life/undomark"
	"everpage/wal/pg"
)

// This file reduces a life to what an undo has yet to do to the row. It reads the stacks of stack.go, in which a write
// stands unless an earlier undo has canceled it. A selected write is buried if another transaction's lies on top of it.
//
// An undo is Standing unless it has been undone as a whole.

// Column has the properties of a column that matter to Fold.
type Column struct {
	Key       bool // the row is found by it
	Generated bool
	Dropped   bool // by the selected transactions; later events write its successor
	Counter   bool // the differences of the selected writes are added back
	Stamp     Stamp
}

// State is what has become of the selected changes of a row.
type State byte

// The values of State. Those from Gone on are conflicts, except as Reversal.GoneAlready says.
const (
	Pending      State = iota // they can be undone
	Undone                    // by an undo that still stands
	CanceledOut               // they cancel each other
	Gone                      // the row has been deleted since
	Rekeyed                   // it has got another key
	Unidentified              // it may exist, but nothing shows which row it is
	StoredAgain               // others have stored all its values again, and so may want them as they are

	// These mostly depend on other rows or on older transactions, which Fold does not see.
	ReliedOn        // an undo of other transactions may have left the row alone because of these changes
	ReplacementGone // the row was deleted, and another transaction has deleted the row that replaced it
)

func (s State) isConflict() bool { return s >= Gone }

// Reversal is what remains to be undone in a row.
type Reversal struct {
	State           State
	Kind            Kind     // of the remaining change
	Old, New        [][]byte // the values to restore, and those that they replace
	WrittenByOthers []bool   // by column, or nil: another transaction has changed it from New
	Unrevertible    []bool   // by column, or nil: it has a change that Old does not revert
	Edited          []bool   // by column, or nil: another transaction has changed it after a remaining change of any column
	ReportedEarlier []int    // the columns with such a change that an earlier undo has reported
	// OverwrittenByUndo says that an undo has updated this inserted row into a deleted one, whose life does not show that.
	OverwrittenByUndo bool
	// Writer is the last other transaction that wrote the row after a remaining change, or 0.
	Writer pg.TransactionID
	// The values in Old were those of the row at positions from ValidFrom through ValidUntil.
	ValidFrom, ValidUntil pg.LSN

	attempts []attempt // see offset.go
}

// HasRemainingWrite reports whether the row has a selected write that nothing has canceled.
func (r *Reversal) HasRemainingWrite() bool { return r.ValidFrom != 0 }

// HasOtherWriter reports whether Writer is set.
func (r *Reversal) HasOtherWriter() bool { return r.Writer != 0 }

// NeedsUndo reports whether the row is to be written, or else is in conflict.
func (r *Reversal) NeedsUndo() bool {
	return r.State != Undone && r.State != CanceledOut && !r.GoneAlready()
}

// GoneAlready reports whether the undo would delete a row that another transaction has deleted. It needs no undo.
func (r *Reversal) GoneAlready() bool { return r.Kind == Insert && r.State == Gone }

// Fold returns what an undo of the selected events does to a row. The life begins with a selected event. sameKey says
// that the row's latest version has the key that it had at the last selected event.
//
// It folds the row's existence, and then each column. Nothing is left to do if the selected transactions both inserted
// and deleted the row, if its insertion has been canceled, or if no selected write remains.
// Otherwise the remaining change is an insertion, a deletion or an update, and state looks for a conflict.
func Fold(life []Event, columns []Column, sameKey bool) Reversal {
	f := &folding{ledger: newLedger(life, columns), life: life, properties: columns}
	f.start()
	inserted := slices.ContainsFunc(f.existence.standing(), func(w *write) bool { return w.Selected && w.Kind == Insert })
	deleted := slices.ContainsFunc(f.existence.standing(), func(w *write) bool { return w.Selected && w.Kind == Delete })
	for _, w := range f.existence.standing() {
		if w.Selected {
			f.noteRemaining(w.At)
		}
	}
	for i := range columns {
		f.foldColumn(i, inserted)
	}
	f.findEdits()
	f.Writer = f.lastWriter()
	// The only updates in existence are by undos of releases before 0.5, which removed an inserted row by overwriting
	// it with the deleted one whose key it had taken.
	f.OverwrittenByUndo = slices.ContainsFunc(f.existence, func(w *write) bool { return w.Kind == Update && w.Undo.Standing })
	insertionCanceled := !inserted && life[0].Kind == Insert
	switch {
	case inserted && deleted, insertionCanceled, !f.HasRemainingWrite():
		f.State = CanceledOut
		if slices.ContainsFunc(life, func(e Event) bool { return e.isUnselectedUndo() }) {
			f.State = Undone
		}
		if inserted {
			f.findOffsetDeletion()
		} else if !insertionCanceled {
			f.findOffsets()
		}
		return f.Reversal
	case inserted:
		f.Kind = Insert
		f.Old = nil
	case deleted:
		f.Kind = Delete
		f.New = nil
	}
	f.State = f.state(sameKey)
	if !inserted {
		f.findOffsets()
	}
	return f.Reversal
}

// folding is one call of Fold.
type folding struct {
	Reversal
	*ledger
	life       []Event
	properties []Column
}

// start sets Old and New to the row at the last selected event.
func (f *folding) start() {
	var last *Event
	for i := range f.life {
		if f.life[i].Selected {
			last = &f.life[i]
		}
	}
	f.Kind = Update
	f.Old = slices.Clone(last.Old)
	f.New = slices.Clone(last.New)
	switch last.Kind {
	case Insert:
		f.Old = slices.Clone(last.New)
	case Delete:
		f.New = slices.Clone(last.Old)
	}
}

// noteRemaining records that something of the selected event at a position has yet to be undone.
func (r *Reversal) noteRemaining(at pg.LSN) {
	if !r.HasRemainingWrite() || at < r.ValidFrom {
		r.ValidFrom = at
	}
	r.ValidUntil = max(r.ValidUntil, at)
}

// foldColumn divides the standing writes of a column into three parts. From the top, they are the writes after the last
// selected event, the selected writes that Old reverts, and the rest.
//
// For a column that began as 100, with X, Y and Z selected:
//
//	other: 7    later, so the column is WrittenByOthers
//	Z: 2        New is 2
//	Y: 1        Old is 5, the value before this write
//	other: 5    the rest begins here
//	X: 0        buried; see foldBuried
//
// inserted says that the undo deletes the row, so that there is no value to restore.
func (f *folding) foldColumn(i int, inserted bool) {
	all := f.columns[i]
	if len(all) == 0 {
		return
	}
	rest := all.standing()
	overwritten := false
	for len(rest) > 0 && f.isLater(rest[len(rest)-1], i) {
		rest = rest[:len(rest)-1]
		overwritten = true
		f.flag(&f.WrittenByOthers, i)
	}
	// New is the value below the later writes. If undos have canceled all writes there, it is the column's first value.
	if len(rest) > 0 {
		f.New[i] = rest[len(rest)-1].New[i]
	} else if all[0].Old != nil {
		f.New[i] = all[0].Old[i]
	}
	f.Old[i] = f.New[i]
	if inserted { // deleting the row would lose what others wrote
		if overwritten || slices.ContainsFunc(rest, func(w *write) bool { return !w.Selected }) {
			f.flag(&f.Unrevertible, i)
		}
		return
	}
	n := startOfSelected(rest, all)
	restorableBelowLaterWrite := f.properties[i].Counter || f.properties[i].Dropped
	switch top := rest[n:]; {
	case len(top) == 0:
	case overwritten && !restorableBelowLaterWrite && f.mergedWithout(top):
		f.ReportedEarlier = append(f.ReportedEarlier, i)
	case f.properties[i].Dropped || !equal(top[0].Old[i], f.New[i]):
		f.Old[i] = top[0].Old[i]
		f.noteRemaining(top[0].At)
	}
	f.foldBuried(i, rest[:n])
}

// startOfSelected returns where the selected writes at the top of some standing ones begin. all is their whole stack.
// They end at a gap, across which the values do not show what the selected writes did.
func startOfSelected(writes, all stack) int {
	var gaps stack
	for _, w := range all {
		if !w.inEffect() && !w.canceledBy.onlyCancels {
			gaps = append(gaps, w)
		}
	}
	n := len(writes)
	for n > 0 && writes[n-1].Selected {
		// An undo has added this write back, but the values of the next one still include its difference.
		separates := func(w *write) bool {
			return writes[n-1].At < w.At && w.At < writes[n].At && writes[n].At < w.canceledBy.At
		}
		if n < len(writes) && slices.ContainsFunc(gaps, separates) {
			break
		}
		n--
	}
	return n
}

// isLater reports whether a write to a column follows the last selected event, or goes to the column's successor.
// A successor is a column with the name of a dropped one.
func (f *folding) isLater(w *write, column int) bool {
	writesSuccessor := !w.Selected && f.properties[column].Dropped
	return w.followsLastSelected() || writesSuccessor
}

// foldBuried accounts for the selected writes below another transaction's write or a gap. There are three cases:
//
//   - The column is a counter, and their differences are added back to Old.
//   - An earlier undo has merged the row without them, and the column is ReportedEarlier.
//   - Otherwise it is Unrevertible.
//
// A generated column needs nothing, because it follows the others.
func (f *folding) foldBuried(i int, writes stack) {
	buried := slices.DeleteFunc(slices.Clone(writes), func(w *write) bool { return !w.Selected })
	if len(buried) == 0 || f.properties[i].Generated {
		return
	}
	var sum difference
	for _, w := range buried {
		sum.add(w.Old[i], w.New[i])
	}
	switch {
	case f.properties[i].Counter && sum.addTo(&f.Old[i]):
	case f.mergedWithout(buried):
		f.ReportedEarlier = append(f.ReportedEarlier, i)
		return
	default:
		f.flag(&f.Unrevertible, i)
	}
	f.noteRemaining(buried[0].At)
}

// mergedWithout reports whether a standing undo that names some writes has merged the row without them. An undo fills a
// dropped column even if it skips the rest of the row, so that does not count.
func (f *folding) mergedWithout(writes stack) bool {
	return slices.ContainsFunc(f.life, func(e Event) bool {
		if !e.isUnselectedUndo() || e.IdentityUnknown || !e.Undo.Standing {
			return false
		}
		merged := e.Kind == Insert || slices.ContainsFunc(e.Changed, func(i int) bool { return !f.properties[i].Dropped })
		return merged && !slices.ContainsFunc(writes, func(w *write) bool { return !w.namedBy(e.Undo) })
	})
}

func (f *folding) flag(columns *[]bool, i int) {
	if *columns == nil {
		*columns = make([]bool, len(f.properties))
	}
	(*columns)[i] = true
}

// findEdits sets Edited. Unlike WrittenByOthers, that includes the changes between selected events, and omits the values
// that an update may only have stored again.
func (f *folding) findEdits() {
	for i, writes := range f.columns {
		isEdit := func(w *write) bool {
			stands := w.inEffect() && !w.onlyCancels
			return stands && !w.Selected && w.At > f.ValidFrom && slices.Contains(w.Changed, i)
		}
		if slices.ContainsFunc(writes, isEdit) {
			f.flag(&f.Edited, i)
		}
	}
}

// lastWriter returns the newest transaction that is not selected, came after the first remaining change, and still has an
// effect on the row. It returns 0 if there is none.
func (f *folding) lastWriter() pg.TransactionID {
	for i := len(f.life) - 1; i > 0 && f.life[i].At > f.ValidFrom; i-- {
		if e := &f.life[i]; !e.Selected && f.stands(e) {
			return e.XID
		}
	}
	return 0
}

// stands reports whether anything remains of an event. An update that changed no value counts until it is undone.
func (f *folding) stands(e *Event) bool {
	has := func(s stack) bool {
		return slices.ContainsFunc(s, func(w *write) bool { return w.Event == e && w.inEffect() && !w.onlyCancels })
	}
	if e.IsUndo() && slices.ContainsFunc(f.columns, has) { // it may have a write in a column that it did not change
		return true
	}
	if e.Kind != Update || len(e.Changed) > 0 || e.IdentityUnknown {
		return has(f.existence) || has(f.unknownLinks) || slices.ContainsFunc(e.Changed, func(i int) bool { return has(f.columns[i]) })
	}
	return !e.IsUndo() && !e.isUndoneIn(f.life)
}

// state judges a row that has a remaining change. If another transaction has deleted it, there are three cases:
//
//   - The selected transactions inserted it, and an undo names both but no return. That had nothing to write, and it is Undone.
//   - It is absent now, and Gone.
//   - It has returned. If the selected transactions deleted it too, it is back as they found it. Otherwise the return has
//     stored what they wrote, and it is StoredAgain.
func (f *folding) state(sameKey bool) State {
	if len(f.unknownLinks.standing()) > 0 {
		return Unidentified
	}
	if i := slices.IndexFunc(f.life, f.restoresEqualRow); i >= 0 && f.Kind == Insert {
		if !namesAll(f.life[:i], f.life[i].Undo) {
			return Unidentified
		}
		return Undone
	}
	writes := f.existence.standing()
	isOthersDeletion := func(w *write) bool { return !w.Selected && w.Kind == Delete }
	if first := slices.IndexFunc(writes, isOthersDeletion); first >= 0 {
		namesDeletion := func(m *undomark.Mark) bool {
			last := writes[len(writes)-1]
			return m.Standing && writes[first].namedBy(m) && (last.Kind == Delete || !last.namedBy(m))
		}
		switch {
		case f.Kind == Insert && slices.ContainsFunc(f.life[0].UndoneBy, namesDeletion):
			return Undone
		case isOthersDeletion(writes[len(writes)-1]):
			return Gone
		case f.Kind != Delete:
			return StoredAgain
		}
	}
	if f.Kind == Insert && f.hasNoOpUpdate { // its author may want the row
		return StoredAgain
	}
	for i, written := range f.WrittenByOthers {
		// Once an undo has written the key, New need not be the key that sameKey refers to.
		undone := slices.ContainsFunc(f.columns[i], func(w *write) bool { return w.IsUndo() })
		if written && f.properties[i].Key && (!sameKey || undone) {
			return Rekeyed
		}
	}
	return Pending
}

// restoresEqualRow reports whether an event is an insertion by an undo that names the row's own insertion. If it names
// all events before it, it has restored an older row with equal values, which must stay. Otherwise one of the others may
// have inserted this row again, and the undo may have restored that.
func (f *folding) restoresEqualRow(e Event) bool {
	return e.Kind == Insert && e.isUnselectedUndo() && e.Undo.Standing && slices.Contains(f.life[0].UndoneBy, e.Undo)
}

// namesAll reports whether an undo names each of some events.
func namesAll(events []Event, undo *undomark.Mark) bool {
	return !slices.ContainsFunc(events, func(e Event) bool { return !e.namedBy(undo) })
}

func equal(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }
