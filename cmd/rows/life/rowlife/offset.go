package rowlife

import (
	"slices"

	"everpage/cmd/rows/life/undomark"
	"everpage/wal/pg"
)

// This file deals with writes that an earlier undo names, but that still stand. Either it left them out, or they offset
// each other, so that it had nothing to write:
//
//	X: credit - 10, Y: credit + 10, undo of X and Y
//
// The row cannot show which. To revert only one of the two could bring the other back, so that is a conflict. If the
// unselected transaction precedes the life, package plan finds it, with DependsOn and SetReliedOn.

// attempt is a selected write that stands although a standing undo names it.
type attempt struct {
	at     pg.LSN
	column int
}

// findOffsets sets attempts. It makes the row a conflict if the undo of one also names an unselected write to its column.
func (f *folding) findOffsets() {
	var relying *undomark.Mark
	for i, column := range f.columns {
		for _, w := range column {
			for _, undo := range w.UndoneBy {
				if !w.Selected || !w.inEffect() || !undo.Standing {
					continue
				}
				f.attempts = append(f.attempts, attempt{at: w.At, column: i})
				if slices.ContainsFunc(column, func(other *write) bool { return !other.Selected && other.namedBy(undo) }) {
					relying = undo
				}
			}
		}
	}
	if relying != nil && !f.State.isConflict() {
		f.SetReliedOn(relying.XID)
	}
}

// findOffsetDeletion is for a row that selected transactions inserted and deleted. An undo of the deletion may have kept
// it in two ways: it also names the row's return, or it left the row's fate unknown and does not name the insertion. The
// insertion then remains, and is a conflict.
func (f *folding) findOffsetDeletion() {
	writes := f.existence.standing()
	exists := writes[len(writes)-1].Kind != Delete
	deletion := slices.IndexFunc(writes, func(w *write) bool { return w.Selected && w.Kind == Delete })
	for _, undo := range writes[deletion].UndoneBy {
		namesReturn := exists && slices.ContainsFunc(writes, func(w *write) bool { return !w.Selected && w.namedBy(undo) })
		leftUnknown := slices.ContainsFunc(f.unknownLinks.standing(), func(w *write) bool { return w.XID == undo.XID })
		if undo.Standing && (namesReturn || (leftUnknown && !f.life[0].namedBy(undo))) {
			f.Kind = Insert
			f.Old = nil
			f.SetReliedOn(undo.XID)
		}
	}
}

// DependsOn reports whether the reversal has no conflict, and assumes that the selected event at a position has yet to be
// undone. That includes an event which seems to be canceled out by other selected ones.
func (r *Reversal) DependsOn(at pg.LSN) bool {
	if r.State == Pending && r.ValidFrom <= at && at <= r.ValidUntil {
		return true
	}
	return !r.State.isConflict() && slices.ContainsFunc(r.attempts, func(a attempt) bool { return a.at == at })
}

// SetReliedOn makes the row a conflict, because an earlier undo may rely on its selected changes.
func (r *Reversal) SetReliedOn(undo pg.TransactionID) {
	r.State = ReliedOn
	r.Writer = undo
	for _, a := range r.attempts {
		if r.Unrevertible == nil {
			r.Unrevertible = make([]bool, len(r.Old))
		}
		r.Unrevertible[a.column] = true
		r.noteRemaining(a.at)
	}
}
