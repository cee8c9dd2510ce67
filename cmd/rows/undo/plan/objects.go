package plan

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/schema/objectplan"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/schema/pgdump"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file reads the definitions of the objects that the transactions dropped or replaced, from a clone from before
// their first DDL. Package apply decides which of them a destination lacks.

// Restoration is the part of a plan that concerns objects. See docs/internals/rows.md.
type Restoration struct {
	CurrentObjects        objects.Snapshot               // the objects at Outline.Now; nil without DDL
	Recovery              *objectplan.Recovery           // nil if nothing was destroyed, and no access has to be checked
	Tables                map[*rowchange.Table]*Observed // by Batch.Table
	Traits                Traits                         // what is not restored, but reported if it differs
	Large                 LargeObjects
	IncompleteColumns     []report.LeftOut // the dropped columns without which an older undo has restored rows
	DivergedOnSubscribers []report.LeftOut // the published tables that the undo cannot repair on subscribers

	Migrations migration.Decision // which records of rolled-back migrations return, and which renames are reverted
	Revertible migration.Renames  // what Options.RevertDefinitions would add to that
	RecordRows [][]int64          // for each of Migrations.Returning, the numbers of its records in their batch

	reverted []objects.Redefinition // with Options.RevertDefinitions
}

// readObjects precedes the rows. It reads today's objects, and the definitions of those to restore.
func (p *planner) readObjects(ctx context.Context) error {
	o, d := p.Restoration, p.Outline.Objects
	if d.DatabaseOID == 0 { // no object changed
		return nil
	}
	names, err := p.namesAt(ctx, p.Outline.Now.LSN)
	if err != nil {
		return err
	}
	if names.Databases()[d.DatabaseOID] != "" { // or else OnClone refuses
		if o.CurrentObjects, err = objects.Read(ctx, p.Outline.Catalogs(), p.Outline.Now.LSN, d.DatabaseOID); err != nil {
			return err
		}
	}
	if err := p.decideMigrations(ctx); err != nil {
		return err
	}
	if p.Options.RevertDefinitions {
		// If new tables are emptied, the defaults, policies and triggers of successors are reverted too.
		o.reverted = d.Revertible(p.Options.EmptyNewTables)
	}
	if !p.restoresObjects() {
		return nil
	}
	if err := p.useDatabase(d.DatabaseOID, d.Database); err != nil {
		return err
	}
	return p.readDefinitions(ctx)
}

// restoresObjects reports whether there are dropped objects to restore, or replaced definitions to revert.
func (p *planner) restoresObjects() bool {
	return p.Outline.Objects.Restores() || len(p.Restoration.reverted) > 0
}

// readDefinitions sets Restoration.Recovery, which has the definitions as pg_dump prints them on the clone. If no
// object is to be restored, it only has the checks of who can read the returning rows. To revert definitions takes a
// second clone, of Now: each reversion fails unless the destination still has the definition that this one shows.
func (p *planner) readDefinitions(ctx context.Context) (err error) {
	o, d := p.Restoration, p.Outline.Objects
	loss := objectplan.Loss{Difference: d, Now: o.CurrentObjects, Reverted: o.reverted, Related: p.Options.Related, SomeRows: p.Options.Where != ""}
	for id := range p.selected {
		loss.Tables = append(loss.Tables, id.oid)
	}
	// This differs from DatabaseOID if the transactions dropped the database.
	former := p.Outline.databaseAt(d.DatabaseOID, d.DDL[0].Start)
	if loss.Then, err = objects.Read(ctx, p.Outline.Catalogs(), d.DDL[0].Start, former); err != nil {
		return err
	}
	if loss.LastValues, err = d.LastValues(ctx, p.Outline.Catalogs(), former); err != nil {
		return err
	}
	err = p.onCloneAt(ctx, d.DDL[0].Start, func(conn *pgconn.PgConn, config *pgconn.Config, major pg.Major) error {
		if !p.restoresObjects() {
			o.Recovery, err = objectplan.RecoverAccess(ctx, conn, config.User, loss)
			return err
		}
		if o.Traits, err = p.readLostTraits(ctx, conn); err != nil {
			return err
		}
		dumper, err := pgdump.NewDumper(ctx, p.Options.Bin, int(major), config, config.Database)
		if err == nil {
			o.Recovery, err = objectplan.Recover(ctx, conn, dumper, loss)
		}
		return err
	})
	if err != nil || len(o.reverted) == 0 {
		return err
	}
	return p.onCloneAt(ctx, p.Outline.Now.LSN, func(conn *pgconn.PgConn, _ *pgconn.Config, _ pg.Major) error {
		return o.Recovery.GuardReversions(ctx, conn)
	})
}

// completeObjects does the work on objects that needs the batches:
//
//   - It gives dropped tables the names under which they return.
//   - If rows return to a table that the transactions opened, as by a GRANT or a changed policy, it has the access
//     checked.
//   - It finds the tables that stay wrong on subscribers, and saves the large objects that rows refer to.
func (p *planner) completeObjects(ctx context.Context) error {
	o := p.Restoration
	if o.Recovery != nil { // a dropped table returns under its first name to its first schema, whatever that is called now
		renamed := map[string]string{}
		for id, then := range o.Recovery.Then {
			if then.Kind == "schema" && o.CurrentObjects[id] != nil {
				renamed[then.Name] = o.CurrentObjects[id].Name
			}
		}
		for _, b := range p.Batches {
			for _, t := range append(slices.Collect(maps.Values(b.Leaves)), b.Table) {
				if id := (objects.ID{Class: objects.Relations, OID: t.OID}); o.CurrentObjects[id] == nil && o.Recovery.Then[id] != nil {
					then := o.Recovery.Then[id]
					t.Schema, t.Name = cmp.Or(renamed[then.Schema], then.Schema), then.Name
				}
			}
		}
	}
	opened := slices.ContainsFunc(p.WrittenTables(p.Batches), func(oid pg.Oid) bool { return p.Outline.Objects.Opened[oid] })
	if opened && o.Recovery == nil && p.DatabaseOID == p.Outline.Objects.DatabaseOID {
		if err := p.readDefinitions(ctx); err != nil {
			return err
		}
	}
	if err := p.findDiverged(ctx); err != nil {
		return err
	}
	return p.readLargeObjects(ctx)
}

// isDroppedUnloggedForeignOrView reports whether a table is one that the transactions dropped, and whose rows are
// reported as lost or need not be read.
func (p *planner) isDroppedUnloggedForeignOrView(table string) bool {
	return slices.ContainsFunc(p.Outline.Objects.Destroyed, func(d *objects.Object) bool {
		return (d.Label == "table "+table && d.Irrecoverable == objects.Unlogged) || d.Label == "foreign table "+table ||
			d.Label == "materialized view "+table
	})
}

// mayWrite reports whether the undo may write rows of a batch. Only the destination knows which rows are related.
func (p *Plan) mayWrite(b *Batch) bool {
	return b.SelectedRows > 0 || (p.Options.Related && b.Rows > 0)
}

// WrittenTables returns the tables and partitions whose rows may return, by their OIDs at the time.
func (p *Plan) WrittenTables(batches []*Batch) (oids []pg.Oid) {
	for _, b := range batches {
		if p.mayWrite(b) && (b.Has(Insert) || b.Has(Update)) {
			oids = append(oids, b.Table.OID)
			oids = slices.AppendSeq(oids, maps.Keys(b.Leaves))
		}
	}
	return oids
}
