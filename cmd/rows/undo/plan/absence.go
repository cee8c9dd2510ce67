package plan

import (
	"context"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/trace/rowtrace"
)

// If X deletes a row and Y inserts it again with equal values, the net change of both is none. That assumes that the row
// was absent in between. If others inserted it and deleted it again, the last word before Y is theirs, and the row is in
// conflict. This file finds such interrupted absences, by searching for the first return after each deletion.

// absenceCheck passes net changes on, and holds back those with absences until a portion of them has been checked.
type absenceCheck struct {
	spooler *spooler
	next    func(context.Context, rowchange.Change) error
	tracer  *rowtrace.Tracer
	pending []rowchange.Change
	bytes   int // of the values in pending
}

// newAbsenceCheck returns a check of the absences that end no later than with the transaction last.
func (s *spooler) newAbsenceCheck(last *rowchange.Transaction, next func(context.Context, rowchange.Change) error) *absenceCheck {
	until := s.Outline.Now
	until.LSN = last.Start
	var noUndos *undomark.Marks
	return &absenceCheck{spooler: s, next: next, tracer: s.newTracer(s.Outline.Set.First().Start, until, noUndos)}
}

// add takes the next change. An inserted row is deleted in any case, and one without a key cannot be known to have returned.
func (a *absenceCheck) add(ctx context.Context, c rowchange.Change) error {
	if endsPortion(a.pending, a.bytes, &c) {
		if err := a.flush(ctx); err != nil {
			return err
		}
	}
	if len(c.Absences) == 0 || len(c.Table.Key) == 0 || c.Steps[0].Kind == rowchange.Insert {
		return a.next(ctx, c)
	}
	a.pending = append(a.pending, c)
	a.bytes += memoryOf(&c)
	return nil
}

// flush enters the interrupted rows into spooler.absenceInterruptedBy, and passes on all that are pending.
func (a *absenceCheck) flush(ctx context.Context) error {
	var deletions []rowchange.Change
	absent := map[versionID]versionID{} // from a deleted version that has not returned yet to the last version of its row
	steps := []rowchange.Step{{Event: rowlife.Event{Kind: rowlife.Delete}}}
	for _, c := range a.pending {
		for _, absence := range c.Absences {
			deletion := rowchange.Change{Table: absence.Last.Table, XID: absence.XID, Last: absence.Last, Steps: steps}
			deletions = append(deletions, deletion)
			absent[lastVersion(&deletion)] = lastVersion(&c)
		}
	}
	set := a.spooler.Outline.Set
	undos := a.spooler.history.tracer.Undos
	// Visits passes on each later write of a deleted row. The first one is its return, unless an undo made that and was
	// taken back.
	err := a.tracer.Visits(ctx, set, deletions, func(deletion *rowchange.Change, v rowtrace.Visit) {
		if undos.CancelsOut(v.XID) {
			return
		}
		if row, first := absent[lastVersion(deletion)]; first && !set.Contains(v.XID) {
			a.spooler.absenceInterruptedBy[row] = v.XID
		}
		delete(absent, lastVersion(deletion))
	})
	if err != nil {
		return err
	}
	for _, c := range a.pending {
		if err := a.next(ctx, c); err != nil {
			return err
		}
	}
	a.pending = a.pending[:0]
	a.bytes = 0
	return nil
}

func (s *spooler) hasInterruptedAbsence(c *rowchange.Change) bool {
	return s.absenceInterruptedBy[lastVersion(c)] != 0
}

// applyInterruption makes a conflict of a row whose absence was interrupted. Its key counts as unrevertible, so that
// the row is planned even if no value differs.
func (s *spooler) applyInterruption(r *resolved) {
	writer := s.absenceInterruptedBy[lastVersion(r.change)]
	if writer == 0 || (r.State != rowlife.Pending && r.State != rowlife.CanceledOut) {
		return
	}
	r.State = rowlife.StoredAgain
	r.Writer = writer
	r.Unrevertible = make([]bool, len(r.change.Table.Columns))
	for _, i := range r.change.Table.Key {
		r.Unrevertible[i] = true
	}
}
