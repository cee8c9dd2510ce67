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

// findOffsets sets attempts. It makes the row a conflict if the undo of one also names an unselected write to its column,
// or a deletion that seems to stand: without a key, the undo may have written the row after an unrecognized return.
func (f *folding) findOffsets() {
	var relying *undomark.Mark
	for i, column := range f.columns {
		for _, w := range column {
			for _, undo := range w.UndoneBy {
				if !w.Selected || !w.inEffect() || !undo.Standing {
					continue
				}
				f.attempts = append(f.attempts, attempt{at: w.At, column: i})
				alsoNamed := func(other *write) bool { return !other.Selected && other.namedBy(undo) }
				if slices.ContainsFunc(column, alsoNamed) || slices.ContainsFunc(f.existence.standing(), alsoNamed) {
					relying = undo
				}
			}
		}
	}
	if relying != nil && !f.State.isConflict() {
		f.SetReliedOn(relying.XID)
	}
}

// findOffsetDeletion is for a row that selected transactions inserted and deleted. Its insertion remains, as a conflict, if
// an undo of the deletion may have kept or restored it:
//
//   - The undo also names the row's return.
//   - It left the row's fate unknown, and either does not name the insertion, or MayHaveSplit the life.
func (f *folding) findOffsetDeletion() {
	writes := f.existence.standing()
	exists := writes[len(writes)-1].Kind != Delete
	deletion := slices.IndexFunc(writes, func(w *write) bool { return w.Selected && w.Kind == Delete })
	for _, undo := range writes[deletion].UndoneBy {
		namesReturn := exists && slices.ContainsFunc(writes, func(w *write) bool { return !w.Selected && w.namedBy(undo) })
		leftUnknown := slices.ContainsFunc(f.unknownLinks.standing(), func(w *write) bool { return w.XID == undo.XID })
		switch {
		case !undo.Standing:
		case namesReturn, leftUnknown && !f.life[0].namedBy(undo):
			f.SetReliedOn(undo.XID)
		case leftUnknown && MayHaveSplit(f.life, undo):
			f.State = Unidentified
		}
	}
	if f.State.isConflict() {
		f.Kind = Insert
		f.Old = nil
	}
}

// MayHaveSplit reports whether an undo may have seen two rows in one life, and so restored a row whose insertion it names.
// That takes a selected event which it does not name: what appears as an update may be a deletion and a return.
func MayHaveSplit(life []Event, undo *undomark.Mark) bool {
	unnamed := func(e Event) bool { return e.Selected && !e.namedBy(undo) }
	return life[0].Kind == Insert && life[0].namedBy(undo) && slices.ContainsFunc(life, unnamed)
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
