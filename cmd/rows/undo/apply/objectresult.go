package apply

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/report"
)

// This file says in the report which objects the undo restores, which it leaves out, and which work of the transactions
// it keeps.
//
// Outline.Objects has what the transactions created, altered and redefined. Program.schedule has what the program
// restores at this destination. Restoration.Tables counts the changes of each table that the undo keeps: rows in new
// tables, and the records of migration tools.

// reportObjects adds what is known about objects before the program runs.
func (p *Program) reportObjects(r *report.Report) {
	r.Restored = append(r.Restored, p.schedule.Restored...)
	r.LeftOut = append(r.LeftOut, p.irrecoverable()...)
	for _, object := range p.schedule.Unselected {
		r.LeftOut = append(r.LeftOut, report.LeftOut{Object: object, Reason: report.NotSelected})
	}
	r.Notes = append(r.Notes, p.schedule.Notes...)
	altered := slices.Clone(p.plan.Outline.Objects.Altered)
	for _, t := range p.restoredTypes {
		r.Restored = append(r.Restored, fmt.Sprintf("type %s of %s", t.Column.OldType, p.plan.Restoration.CurrentObjects[t.ID].Label))
		altered = slices.DeleteFunc(altered, func(a *objects.Object) bool { return a.ID == t.ID })
	}

	kept := map[string]string{} // a remark, by the label of what stays
	for _, a := range altered {
		// An internal object, such as a row type, comes and goes with another one.
		if !a.Internal {
			kept[a.Label] = "altered"
		}
	}
	for _, label := range objects.Labels(p.plan.Outline.Objects.Created) {
		kept[label] = "created"
	}
	for _, label := range p.schedule.Successors {
		kept[label] = "created again"
	}
	// A replaced definition is offered if it could be reverted. If it is reverted, its object no longer counts as altered,
	// unless more may have changed: its name, its owner, or anything else of a table.
	for _, d := range p.plan.Outline.Objects.Revertible(p.plan.Options.EmptyNewTables) {
		// Obstacle says why it cannot be reverted. StandsIn says that the new definition is still there at the
		// history's end.
		if !p.plan.Options.RevertDefinitions && d.Obstacle == "" && d.StandsIn(p.plan.Restoration.CurrentObjects) {
			r.Redefined = append(r.Redefined, d.Label())
			continue
		}
		onlyDefinitionChanged := d.New.Kind != "table" && d.Old.Label == d.New.Label && d.Old.Owner == d.New.Owner
		if slices.Contains(r.Restored, d.Label()) && onlyDefinitionChanged {
			delete(kept, d.New.Label)
		}
	}
	p.reportMigrations(r, kept)
	r.InNewTables = p.removableRows()
	// Seeded has the restored extensions whose scripts may fill their own tables.
	for _, label := range p.schedule.Seeded {
		kept["any initial rows of "+label] = "even if they had been deleted, unless their whole table is restored with the extension"
	}
	for table, t := range p.plan.Restoration.Tables {
		if p.keepsMigrationRecords(table) {
			kept["the migration records in "+table.String()] = "--table reverts them"
		} else if t.Kept > 0 {
			kept[report.CountRows(t.Kept)+" in table "+table.String()] = "the table is new"
		}
	}
	for _, label := range slices.Sorted(maps.Keys(kept)) {
		r.Kept = append(r.Kept, label+" ("+kept[label]+")")
	}
	if slices.ContainsFunc(r.Restored, func(label string) bool { return strings.HasPrefix(label, "column ") }) {
		r.Notes = append(r.Notes, "a restored column is the last of its table; in newer rows it is NULL, or has its default if it is NOT NULL")
	}
}

// removableRows counts the rows that EmptyNewTables would delete. It returns 0 if that would be refused, because a new table
// has been dropped since.
func (p *Program) removableRows() (rows int64) {
	for table, t := range p.plan.Restoration.Tables {
		// That option deletes neither migration records nor the rows of materialized views.
		if t.Kept == 0 || t.Records != migration.NoRecords || table.Materialized {
			continue
		}
		if p.plan.Restoration.CurrentObjects[objects.ID{Class: objects.Relations, OID: table.OID}] == nil {
			return 0
		}
		rows += t.Kept
	}
	return rows
}

// reportFailures follows the last statement of the program. It moves the objects whose statements failed from Restored
// to LeftOut.
func (p *Program) reportFailures(db database, r *report.Report) error {
	if !p.hasFailuresTable() {
		return nil
	}
	rows, err := session.Query(db.ctx, db.conn, "TABLE "+objectplan.Failures)
	for _, row := range rows {
		r.Restored = slices.DeleteFunc(r.Restored, func(label string) bool { return label == row[0] })
		r.LeftOut = append(r.LeftOut, report.LeftOut{Object: row[0], Reason: row[1]})
	}
	return err
}
