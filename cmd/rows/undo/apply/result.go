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

// newReport returns what is known before the program runs.
func (p *Program) newReport() *report.Report {
	r := report.New(cmp.Or(p.destination, p.plan.Database), len(p.plan.Outline.Set.Transactions))
	r.AlreadyUndone = p.plan.AlreadyUndone
	r.SkippedXIDs = p.options.Staying.SkippedXIDs
	r.SkippedTables = slices.Clone(p.options.Staying.SkippedTables)
	r.SelectedTables = append(r.SelectedTables, p.plan.Wrote...)
	r.Notes = append(r.Notes, p.notes...)
	r.Unreadable = append(r.Unreadable, p.plan.Unreadable...)
	r.LeftOut = append(append(r.LeftOut, p.plan.LeftOut...), p.omitted...)
	r.Restored = append(r.Restored, p.restoredProperties...)
	if p.stale != "" {
		r.Notes = append(r.Notes, p.stale)
	}
	p.reportObjects(r)
	return r
}

// reportPlans follows findConflicts.
func (p *Program) reportPlans(db database, r *report.Report) error {
	counts, err := p.countConflicts(db)
	if err != nil {
		return err
	}
	r.ConflictCount, r.MergedCount, r.Unseen = counts.Conflicts, counts.Merged, counts.Unseen
	if p.options.Merge {
		r.Partial = counts.Partial
	}
	if p.options.SkipConflicts {
		r.Skipped = r.ConflictCount
	}
	for _, s := range p.steps {
		if err := db.addTotal(r, s); err != nil {
			return err
		}
	}
	if err := p.readJudgedRows(db, r); err != nil {
		return err
	}
	if err := p.listRows(db, r); err != nil {
		return err
	}
	return p.reportLargeObjects(db, r)
}

// reportWrites follows the last statement of the program.
func (p *Program) reportWrites(db database, r *report.Report) error {
	if err := p.reportFailures(db, r); err != nil {
		return err
	}
	notes, err := session.Query(db.ctx, db.conn, sequences.Notes)
	if err != nil {
		return err
	}
	r.Notes = append(r.Notes, slices.Concat(notes...)...)
	p.advanced = len(notes) > 0
	r.Locks, err = db.heldLocks()
	return err
}

// addTotal counts what becomes of a step's rows.
func (d database) addTotal(r *report.Report, s *step) error {
	if s.role != roleTarget {
		return nil
	}
	counts, err := d.count(s.planned, "action = 'i'", "action = 'u'", "action = 'd'", "action = 'k' AND selected")
	r.AlreadyUndone += counts[3]
	if slices.Max(counts[:3]) > 0 {
		r.Tables = append(r.Tables, rowout.Total{Database: r.Database, Table: s.tableName(), Inserted: counts[0], Updated: counts[1], Deleted: counts[2]})
	}
	if err == nil && s.program.plan.Narrowed() {
		if counts, err = d.count(s.staged, "NOT selected"); counts[0] > 0 {
			r.LeftOut = append(r.LeftOut, s.LeftOut(counts[0]))
		}
	}
	if err == nil && r.ConflictCount > 0 {
		counts, err = d.count(fmt.Sprint(conflictsTable, " WHERE step = ", s.id), codeMisfit.listed(), "NOT merged")
		if reload := s.program.plan.PairedReload(s.Table.OID); reload != nil && counts[1] > 0 {
			r.Unproven += reload.Unproven
		}
		if counts[0] > 0 {
			r.Rescue = append(r.Rescue, s.RescueCommand())
		}
	}
	return err
}
