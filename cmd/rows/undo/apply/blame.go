package apply

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file completes a report with the transactions that caused its conflicts. The history is searched only after the
// run has released its locks.

// NameTransactions completes the report of the last run: it replaces the IDs of subtransactions with those of their
// transactions, and finds those that deleted missing parents.
func (p *Program) NameTransactions(ctx context.Context, r *report.Report) error {
	err := r.NameTransactions(func(xid pg.TransactionID) (pg.TransactionID, error) { return p.plan.TransactionOf(ctx, xid) })
	if err != nil {
		return err
	}
	r.ParentsDeletedBy, err = p.plan.ParentDeleters(ctx, p.missingParentKeys)
	return err
}

// maxOrphanKeys bounds the keys that are looked up for one foreign key.
const maxOrphanKeys = 100_000

// readOrphanKeys runs after findConflicts. For each foreign key of the history, it returns the old values in the rows
// that are in conflict for lack of a parent. NameTransactions later searches the history for those keys.
func (p *Program) readOrphanKeys(db database) (all []plan.OrphanKeys, _ error) {
	for _, r := range p.formerForeignKeys {
		s := elementOrZero(p.steps, slices.IndexFunc(p.steps, func(s *step) bool { return s.Batch == r.Batch }))
		// The child's table has no step, or has lost a column of the foreign key.
		if s == nil || s.referenceColumns(r.Child) == nil {
			continue
		}
		query := fmt.Sprintf("SELECT DISTINCT %s FROM %s s WHERE n IN (SELECT n FROM %s WHERE step = %d AND %s) LIMIT %d",
			commas(each(s.referenceColumns(r.Child), oldVersion.value)...), s.staged, conflictsTable, s.id, codeMissingParent.isEntryCode(), maxOrphanKeys)
		// Values narrows the search of the history by single columns, and Keys decides.
		o := plan.OrphanKeys{Reference: r, Keys: map[string]bool{}, Values: map[string]bool{}}
		err := db.fetch(query, func(rows [][][]byte) error {
			for _, key := range rows {
				o.Keys[string(sqlscript.ArrayText(key))] = true
				for _, value := range key {
					o.Values[string(value)] = true
				}
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
		if len(o.Keys) > 0 {
			all = append(all, o)
		}
	}
	return all, nil
}
