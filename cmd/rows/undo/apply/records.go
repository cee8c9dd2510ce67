package apply

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/plan"
)

// This file decides whether deleted migration records return. These are the rows in which a tool such as Flyway or
// Rails lists the migrations that it has run.

// keepRefilledRecords takes the deleted records out of the program where a migration tool has replaced them.
func (p *Program) keepRefilledRecords(ctx context.Context, conn *pgconn.PgConn) error {
	var written []*plan.Batch
	for _, b := range p.batches {
		refilled, err := p.hasRefilledRecords(ctx, conn, b)
		if err != nil {
			return err
		}
		if refilled {
			p.refilledRecords = append(p.refilledRecords, b.Table)
		} else {
			written = append(written, b)
		}
	}
	p.batches = written
	return nil
}

// hasRefilledRecords reports whether a batch has migration records whose place other records have taken. A table that
// lists all migrations has room for both, unless it was created again.
func (p *Program) hasRefilledRecords(ctx context.Context, conn *pgconn.PgConn, b *plan.Batch) (bool, error) {
	kind := p.plan.Restoration.Tables[b.Table].Records
	if kind == objects.NoRecords {
		return false, nil
	}
	now, err := describe(ctx, conn, b)
	if err != nil {
		return false, err
	}
	if now.oid == "" || (kind == objects.RecordsHistory && now.oid == formatOID(b.Table.OID)) {
		return false, nil
	}
	rows, err := session.Query(ctx, conn, "SELECT FROM "+now.from+" LIMIT 1")
	return len(rows) > 0, err
}

// keepsRecords reports whether the undo leaves changes to the migration records of a table as they are.
func (p *Program) keepsRecords(table *rowchange.Table) bool {
	t := p.plan.Restoration.Tables[table]
	return t.Records != objects.NoRecords && (t.Kept > 0 || slices.Contains(p.refilledRecords, table))
}
