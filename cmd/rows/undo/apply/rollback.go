package apply

import (
	"fmt"
	"slices"

	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file keeps a migration record from returning without its DDL. A rollback is the work of a tool such as Rails that
// reverted a migration and deleted its record; see package migration. There are three ways to miss some of the DDL:
//
//   - An object is known to stay as the rollback left it. The record is then a conflict.
//   - A statement fails, perhaps after the rows are written. The undo then fails, even with Options.SkipConflicts.
//   - A transaction with the DDL is skipped. The rollback's other transactions are then skipped too.
//
// A user who names the table of the records gets them in the first two cases.

// rollback is one whose records the plan has.
type rollback struct {
	table      pg.Oid
	rows       []int64  // the numbers of the records in the table's batch
	lost       []string // the labels of what has to be restored
	mismatches []string // the labels of what is known to stay as the rollback left it
}

// rollbacks needs p.schedule and p.restoredTypes.
func (p *Program) rollbacks() (list []rollback) {
	restoration := p.plan.Restoration
	for i, returning := range restoration.Migrations.Returning {
		r := rollback{table: returning.Table, rows: restoration.RecordRows[i], lost: returning.Lost}
		if len(r.rows) == 0 {
			continue
		}
		// Lasting has what the plan expects to stay as the rollback left it. Only the program knows which types it
		// restores.
		for _, o := range returning.Lasting {
			if !p.returnsWithType(o) {
				r.mismatches = append(r.mismatches, restoration.CurrentObjects[o.ID].Label)
			}
		}
		for _, label := range r.lost {
			if p.schedule.Irrecoverable[label] != "" || slices.Contains(p.schedule.Unselected, label) {
				r.mismatches = append(r.mismatches, label)
			}
		}
		slices.Sort(r.mismatches)
		r.mismatches = slices.Compact(r.mismatches)
		list = append(list, r)
	}
	return list
}

// returnsWithType reports whether an object is a column whose type is restored, or a part of its table that was created
// again under its name, as ALTER COLUMN TYPE does with indexes and constraints.
func (p *Program) returnsWithType(o *objects.Object) bool {
	net := p.plan.Outline.Objects
	// Former lacks the altered objects that were created again. o.Whole is the table of which o is a part.
	rebuilt := net.Former[o.ID] == nil && slices.ContainsFunc(net.Altered, func(a *objects.Object) bool { return a.ID == o.ID })
	return slices.ContainsFunc(p.restoredTypes, func(t restoredType) bool { return t.ID == o.ID || (rebuilt && t.ID.OID == o.Whole.OID) })
}

// rejectMismatchedMigrationRecords makes conflicts of the records that would not match the schema, unless they are back
// already.
func (p *Program) rejectMismatchedMigrationRecords() (sql string) {
	if p.plan.HasTableFilter() { // the user has named the table of the records
		return ""
	}
	for _, r := range p.rollbacks() {
		i := slices.IndexFunc(p.steps, func(s *step) bool { return s.Table.OID == r.table })
		if i < 0 || len(r.mismatches) == 0 {
			continue
		}
		var numbers []string
		for _, n := range r.rows {
			numbers = append(numbers, fmt.Sprint(n))
		}
		why := reason{codeMigration, "the migration record does not match the schema while these stay as its rollback left them: " + report.Abridge(r.mismatches)}
		s := p.steps[i]
		sql += s.reject(why, fmt.Sprintf("%s%s c WHERE "+isNotAlreadyBack+" AND n IN (%s)", selectWithoutWriter, s.planned, commas(numbers...)))
	}
	return sql
}

// requireObjectsOfMigrationRecords returns PL/pgSQL that fails if a returning record needs an object whose statement has
// failed. The label of a failure may have a prefix, as in "NOT NULL of column ...".
func (p *Program) requireObjectsOfMigrationRecords() string {
	var needed []string
	for _, r := range p.rollbacks() {
		if len(r.mismatches) == 0 {
			needed = append(needed, r.lost...)
		}
	}
	if len(needed) == 0 || !p.hasFailuresTable() || p.plan.HasTableFilter() {
		return ""
	}
	return fmt.Sprintf(`FOR everpage_name IN SELECT object || ': ' || reason FROM %s, unnest(ARRAY[%s]) label
    WHERE right(object, length(label)) = label
LOOP
    RAISE 'a migration record would return without %%', everpage_name
        USING HINT = 'Remove the cause, or name the tables to restore with --table and add --skip-conflicts.';
END LOOP;
`, objectplan.Failures, sqlscript.Literals(needed))
}

// KeepRollbacksWhole adds to a set of skipped transactions the others of their rollbacks.
func (p *Program) KeepRollbacksWhole(skipped map[pg.TransactionID]bool) {
	for _, r := range p.plan.Restoration.Migrations.Returning {
		xids := r.Transactions()
		if slices.ContainsFunc(xids, func(xid pg.TransactionID) bool { return skipped[xid] }) {
			for _, xid := range xids {
				skipped[xid] = true
			}
		}
	}
}
