package apply

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/migration"
	"everpage/cmd/rows/undo/plan"
	"everpage/cmd/rows/undo/report"
)

// This file decides whether deleted migration records return. These are the rows in which a tool such as Flyway or
// Rails lists the migrations that it has run. It also carries out and reports the plan's decision about rollbacks.
//
// The records must agree with the schema. A rollback is a transaction in which the tool reverted a migration and deleted
// its record. If the undo keeps the rollback's DDL, the plan may withhold the record, which then stays deleted. With
// plan.Options.RevertDefinitions, it may also revert the rollback's renames. rollback.go checks the other records.

// omitReplacedMigrationRecords takes the deleted records out of the program where a migration tool has replaced them.
func (p *Program) omitReplacedMigrationRecords(ctx context.Context, conn *pgconn.PgConn) error {
	var written []*plan.Batch
	for _, b := range p.batches {
		refilled, err := p.hasReplacedRecords(ctx, conn, b)
		if err != nil {
			return err
		}
		if refilled {
			p.replacedRecords = append(p.replacedRecords, b.Table)
		} else {
			written = append(written, b)
		}
	}
	p.batches = written
	return nil
}

// hasReplacedRecords reports whether a batch has migration records whose place other records have taken. A table that
// lists all migrations has room for both, unless it was created again.
func (p *Program) hasReplacedRecords(ctx context.Context, conn *pgconn.PgConn, b *plan.Batch) (bool, error) {
	kind := p.plan.Restoration.Tables[b.Table].Records
	if kind == migration.NoRecords {
		return false, nil
	}
	now, err := describeTable(ctx, conn, b)
	if err != nil {
		return false, err
	}
	// RecordsHistory has a row for each migration; the other kinds hold the
	// current version or a lock.
	if !now.exists() || (kind == migration.RecordsHistory && now.oid == formatOID(b.Table.OID)) {
		return false, nil
	}
	rows, err := session.Query(ctx, conn, "SELECT FROM "+now.fromItem+" LIMIT 1")
	return len(rows) > 0, err
}

// keepsMigrationRecords reports whether the undo leaves changes to the migration records of a table as they are.
func (p *Program) keepsMigrationRecords(table *rowchange.Table) bool {
	t := p.plan.Restoration.Tables[table]
	// Kept counts the changes that the plan does not revert.
	return t.Records != migration.NoRecords && (t.Kept > 0 || slices.Contains(p.replacedRecords, table))
}

// revertRenames returns the last DDL of the program. All statements before it use the present names.
func (p *Program) revertRenames() string {
	renames := p.plan.Restoration.Migrations.Renames
	if len(renames) == 0 {
		return ""
	}
	return p.refuseObjectTriggers() + renames.SQL()
}

// reportMigrations adds the renames that are or could be reverted, and notes the records that stay deleted or do not
// match the schema. kept has the labels of the objects whose changes the undo keeps. It removes those that were only
// renamed, and get their names back.
func (p *Program) reportMigrations(r *report.Report, kept map[string]string) {
	decision := p.plan.Restoration.Migrations
	// Revertible has the renames that RevertDefinitions would revert. The report only offers them.
	for _, rename := range p.plan.Restoration.Revertible {
		r.Redefined = append(r.Redefined, rename.Label())
		r.Renames++
	}
	for _, rename := range decision.Renames {
		r.Restored = append(r.Restored, rename.Label())
		former := p.plan.Outline.Objects.Former[rename.Object.ID]
		if former != nil && former.Name == rename.To && former.SameApartFromName(rename.Object) {
			delete(kept, rename.Object.Label)
		}
	}
	var withheld []string
	for _, xid := range decision.Withheld {
		withheld = append(withheld, fmt.Sprint("transaction ", xid))
	}
	if len(withheld) > 0 {
		r.Notes = append(r.Notes, "some migration records stay deleted, because the undo keeps the DDL of their rollback: "+
			report.Abridge(withheld)+"; run those migrations again")
	}
	for _, rollback := range p.rollbacks() {
		if len(rollback.mismatches) == 0 {
			continue
		}
		// A user who names the table gets the records despite a mismatch. Otherwise they are conflicts.
		if p.plan.HasTableFilter() {
			r.Notes = append(r.Notes, "the migration records that return do not match the schema while these stay as the rollback left them: "+
				report.Abridge(rollback.mismatches))
		} else {
			r.RecordsMismatch = true
		}
	}
	if r.RecordsMismatch {
		r.Notes = append(r.Notes, "a migration record returns only with all its DDL; before the migration tool runs again, revert the rest "+
			"yourself and repeat the undo, or name the table of the records with --table")
	}
	for _, table := range p.plan.Restoration.VersionTables() {
		if p.keepsMigrationRecords(table) && len(r.Restored)+len(p.steps) > 0 {
			r.Notes = append(r.Notes, "the migration version in "+table.String()+" stays, which is right after an upgrade; "+
				"after a downgrade, which the history may not tell from one, also undo that table with --table")
		}
	}
}
