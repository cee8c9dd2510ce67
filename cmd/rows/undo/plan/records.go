package plan

import (
	"cmp"
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/migration"
)

// This file concerns migration records: the rows in which a tool such as Flyway or Rails lists the migrations that it
// has run. An undo keeps the objects that a migration created, and so it keeps its new records too.
// Package migration decides about the records that a rollback deleted.
//
// A rollback is a transaction in which the tool reverted a migration and deleted its record. If the undo takes back none
// of its DDL, the record may be withheld: it stays deleted, so that the tool runs the migration again.

// recordsIn returns the kind of records that a table holds. A table that the user has named, or whose version was
// lowered, has NoRecords, and so is undone like any other.
func (p *planner) recordsIn(top *rowchange.Table) migration.RecordKind {
	if p.HasTableFilter() && p.SelectsTable(top) {
		return migration.NoRecords
	}
	// RecordsVersion is a single row with the current version. Returning has the rollbacks whose records the undo
	// restores.
	kind := migration.RecordsIn(top)
	rolledBack := slices.ContainsFunc(p.Restoration.Migrations.Returning, func(r migration.Return) bool { return r.Table == top.OID })
	if kind == migration.RecordsVersion && rolledBack {
		return migration.NoRecords
	}
	return kind
}

// noteRecord follows the spooling of a change, and adds it to Restoration.RecordRows if it is that of a rollback.
// b.Rows is then the number of its row.
func (p *planner) noteRecord(b *Batch, c *rowchange.Change) {
	for i, r := range p.Restoration.Migrations.Returning {
		if r.Table == b.Table.OID && slices.Contains(r.Writers, c.XID) {
			p.Restoration.RecordRows[i] = append(p.Restoration.RecordRows[i], b.Rows)
		}
	}
}

// keepsRecord reports whether a change of a migration record stays. A deletion stays if it is withheld. An insert or
// update stays, unless the row only lost values to dropped columns.
func (p *planner) keepsRecord(c *rowchange.Change) bool {
	if c.Kind == rowchange.Delete {
		return slices.Contains(p.Restoration.Migrations.Withheld, c.XID)
	}
	return !c.Unwritten
}

// decideMigrations decides about the rollbacks in the selected tables, and sets Restoration.Migrations. Without
// Options.RevertDefinitions, it also sets Restoration.Revertible, so that the report can say what that option would do.
func (p *planner) decideMigrations(ctx context.Context) error {
	o, net := p.Restoration, p.Outline.Objects
	if p.Outline.dropsDatabase() {
		return nil
	}
	selection := migration.Selection{Source: p.Outline.Source, Set: p.Outline.Set, Net: net, Now: o.CurrentObjects, Until: p.Outline.Now.LSN}
	rollbacks, err := selection.FindRollbacks(ctx)
	if err != nil {
		return err
	}
	rollbacks = slices.DeleteFunc(rollbacks, func(r migration.Rollback) bool { return !p.selects(r.Table) })
	decide := func(revert bool) migration.Decision {
		// Only the destination knows which records match a condition, so no rename is reverted for them.
		situation := migration.Situation{Net: net, Now: o.CurrentObjects, Revert: revert && p.Options.Where == "", Named: p.HasTableFilter()}
		return migration.Decide(rollbacks, situation)
	}
	o.Migrations = decide(p.Options.RevertDefinitions)
	o.RecordRows = make([][]int64, len(o.Migrations.Returning))
	if !p.Options.RevertDefinitions {
		const revert = true
		o.Revertible = decide(revert).Renames
	}
	if len(o.Migrations.Renames) == 0 {
		return nil
	}
	return p.useDatabase(net.DatabaseOID, net.Database)
}

// VersionTables returns the changed tables whose migration version the undo does not revert, sorted by OID.
func (r *Restoration) VersionTables() (tables []*rowchange.Table) {
	for table, observed := range r.Tables {
		if observed.Records == migration.RecordsVersion {
			tables = append(tables, table)
		}
	}
	slices.SortFunc(tables, func(a, b *rowchange.Table) int { return cmp.Compare(a.OID, b.OID) })
	return tables
}
