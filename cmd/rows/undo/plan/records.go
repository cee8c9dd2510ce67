package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/migration"
)

// This file concerns migration records: the rows in which a tool such as Flyway or Rails lists the migrations that it
// has run. An undo keeps the objects that a migration created, and so it keeps its new records too.
// Package migration decides about the records that a rollback deleted.

// recordsIn returns NoRecords also for a table that the user has named.
func (p *planner) recordsIn(top *rowchange.Table) migration.RecordKind {
	if p.Narrowed() && p.SelectsTable(top) {
		return migration.NoRecords
	}
	return migration.RecordsIn(top)
}

// keepsRecord reports whether a change of a migration record stays.
func (p *planner) keepsRecord(c *rowchange.Change) bool {
	if c.Kind == rowchange.Delete {
		return slices.Contains(p.Restoration.Migrations.Withheld, c.XID)
	}
	return !c.Unwritten
}

// decideMigrations sets Restoration.Migrations and Restoration.Revertible.
func (p *planner) decideMigrations(ctx context.Context) error {
	o, net := p.Restoration, p.Outline.Objects
	if p.Outline.Dropped != nil {
		return nil
	}
	rollbacks, err := migration.FindRollbacks(ctx, p.Outline.Source, p.Outline.Set, net, o.Now)
	if err != nil {
		return err
	}
	rollbacks = slices.DeleteFunc(rollbacks, func(r migration.Rollback) bool { return !p.selects(r.Table) })
	decide := func(revert bool) migration.Decision {
		// Only the destination knows which records match a condition, so no rename is reverted for them.
		situation := migration.Situation{Net: net, Now: o.Now, Revert: revert && p.Options.Where == "", Named: p.Narrowed()}
		return migration.Decide(rollbacks, situation)
	}
	o.Migrations = decide(p.Options.RevertDefinitions)
	if !p.Options.RevertDefinitions {
		o.Revertible = decide(true).Renames
	}
	if len(o.Migrations.Renames) == 0 {
		return nil
	}
	return p.useDatabase(net.DatabaseOID, net.Database)
}
