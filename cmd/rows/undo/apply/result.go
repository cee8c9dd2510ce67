package apply

import (
	"cmp"
	"fmt"
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/undo/report"
)

// This file fills the report of a run from the temporary tables.

// mergeNote says what a merge cannot check.
const mergeNote = "the history shows only changed values: if a later update of a merged row meant to keep a reverted value, set that again"

// newReport returns what is known before the program runs.
func (p *Program) newReport() *report.Report {
	r := report.New(cmp.Or(p.databaseName, p.plan.Database), len(p.plan.Outline.Set.Transactions))
	r.AlreadyUndone = p.plan.AlreadyUndone
	r.SkippedXIDs = p.options.Staying.SkippedXIDs
	r.SkippedTables = slices.Clone(p.options.Staying.SkippedTables)
	r.SelectedTables = append(r.SelectedTables, p.plan.Wrote...)
	r.NetEffect = p.newEffect()
	r.Notes = append(r.Notes, p.notes...)
	if note := r.NetEffect.SmallerThanWrites(); note != "" {
		r.Notes = append(r.Notes, note)
	}
	r.Unreadable = append(r.Unreadable, p.plan.Unreadable...)
	r.LeftOut = append(append(r.LeftOut, p.plan.LeftOut...), p.omitted...)
	r.Restored = append(r.Restored, p.restoredProperties...)
	if p.historyIsStale() {
		r.Notes = append(r.Notes, p.staleReason)
	}
	p.reportObjects(r)
	return r
}

// reportPlans follows findConflicts. It adds the conflicts, the merged rows and the rows to write.
func (p *Program) reportPlans(db database, r *report.Report) error {
	own, err := p.readVariant(db, p.options.Merge)
	if err != nil {
		return err
	}
	p.variants = []*Variant{own}
	r.ConflictCount, r.MergedCount, r.Unseen = own.Conflicts, own.Merged, own.Unseen
	if p.options.Merge {
		r.Partial = own.Partial
	}
	if p.options.SkipConflicts {
		r.Skipped = r.ConflictCount
	}
	for _, s := range p.steps {
		if err := db.addTotal(r, s); err != nil {
			return err
		}
	}
	if err := p.listRows(db, r); err != nil {
		return err
	}
	return p.reportLargeObjects(db, r)
}

// reportWrites follows the last statement of the program. It adds the objects that failed, the sequences that were
// advanced, and the locks.
func (p *Program) reportWrites(db database, r *report.Report) error {
	if err := p.reportFailures(db, r); err != nil {
		return err
	}
	notes, err := session.Query(db.ctx, db.conn, sequences.Notes)
	if err != nil {
		return err
	}
	r.Notes = append(r.Notes, slices.Concat(notes...)...)
	p.advancedSequence = len(notes) > 0
	if p.firstToRely, err = db.holds(allOf(p.reliesOnHistory(), "NOT "+p.hasOwnNewerOrigin())); err != nil {
		return err
	}
	if r.MergedCount > 0 {
		r.Notes = append(r.Notes, mergeNote)
	}
	r.Locks, err = db.heldLocks()
	return err
}

// noteUnwritten ends a run. It notes the rows that needed no undo, and explains a run with neither writes nor conflicts.
// Only one that has left nothing out may say that the transactions had no effect.
func (p *Program) noteUnwritten(r *report.Report) {
	idle := !r.Writes() && r.ConflictCount == 0
	gone := p.plan.GoneAlready + p.goneSince
	switch {
	case idle && len(r.SkippedXIDs) > 0:
		r.Notes = append(r.Notes, "there is nothing to undo, apart from the transactions that stay")
	case idle && (r.AlreadyUndone > 0 || p.plan.Outline.AllMarkedUndone()):
		r.Notes = append(r.Notes, report.NoteUndone)
		r.Kept = []string{} // the restored objects would count as created again
	case r.AlreadyUndone > 0:
		r.Notes = append(r.Notes, "undone already, or back with equal values: "+report.CountRows(r.AlreadyUndone))
	case !idle, r.InNewTables > 0, gone > 0:
		// These need no further explanation. InNewTables counts the rows that stay in tables which the transactions
		// created.
	case len(r.LeftOut)+len(r.Unreadable)+len(r.Kept) > 0:
		r.Notes = append(r.Notes, "there is nothing to undo, apart from what the undo keeps or leaves out")
	default:
		r.Notes = append(r.Notes, "there is nothing to undo: no selected row has a net change")
	}
	if gone > 0 {
		r.Notes = append(r.Notes, "inserted and gone already, so in no need of an undo: "+report.CountRows(gone))
	}
}

// addTotal counts a step's rows that are written, that are back already, and that are not selected. It also adds
// their net effect.
func (d database) addTotal(r *report.Report, s *step) error {
	if !s.isWritten() {
		return nil
	}
	conditions := []string{"action = 'i'", "action = 'u'", "action = 'd'", isAlreadyBack + " AND selected"}
	counts, err := d.count(s.planned, slices.Concat(conditions, s.effectConditions())...)
	if err != nil {
		return err
	}
	total := rowout.Total{Database: r.Database, Table: s.tableName(), Inserted: counts[0], Updated: counts[1], Deleted: counts[2]}
	if total.Inserted+total.Updated+total.Deleted > 0 {
		r.Tables = append(r.Tables, total)
		if err := s.addEffect(d, &r.NetEffect, total, counts[len(conditions):]); err != nil {
			return err
		}
	}
	r.AlreadyUndone += counts[3]
	if s.program.plan.HasTableFilter() {
		unselected, err := d.count(s.staged, "NOT selected")
		if err != nil {
			return err
		}
		if unselected[0] > 0 {
			r.LeftOut = append(r.LeftOut, s.LeftOut(unselected[0]))
		}
	}
	return d.addRemedies(r, s)
}

// addRemedies records what may help with a step's conflicts: trusting the keys of a reloaded table, or rescuing the rows
// that no longer fit.
func (d database) addRemedies(r *report.Report, s *step) error {
	if r.ConflictCount == 0 {
		return nil
	}
	counts, err := d.count(fmt.Sprint(conflictsTable, " WHERE step = ", s.id), codeMisfit.isEntryCode(), "NOT merged")
	if err != nil {
		return err
	}
	misfits, conflicts := counts[0], counts[1]
	if reload := s.program.plan.PairedReload(s.Table.OID); reload != nil && conflicts > 0 {
		// The transactions dropped the table and loaded it again. These lost rows may live on as loaded ones with their keys.
		r.Unproven += reload.Unproven
	}
	if misfits > 0 {
		r.Rescue = append(r.Rescue, s.RescueCommand())
	}
	return nil
}
