package plan

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// X drops a column, Y deletes rows, and the undo of X fills the column in the rows that are left. The undo of Y knows its
// rows only without that column, so they would return without their values. This file finds such columns: those that an
// older undo (see older.go) added to a table, and that the deleted rows did not have.

// noteUnfilled adds them to Restoration.IncompleteColumns. tables are those from which selected transactions deleted rows.
func (p *planner) noteUnfilled(ctx context.Context, u *olderUndo, tables []*rowchange.Table) error {
	for _, t := range tables {
		restored, err := p.columnsRestoredBy(ctx, u, t)
		if err != nil {
			return err
		}
		for _, column := range restored {
			had := func(c rowchange.Column) bool { return c.Name == column.Name }
			dropped := func(o *objects.Object) bool { return o.Kind == "column" && o.OID == t.OID && o.Name == column.Name }
			if slices.ContainsFunc(t.Columns, had) || slices.ContainsFunc(p.Outline.Objects.Destroyed, dropped) {
				continue
			}
			together := slices.Concat(p.Outline.XIDs(), u.Undoes, []pg.TransactionID{u.XID})
			p.Restoration.IncompleteColumns = append(p.Restoration.IncompleteColumns, report.LeftOut{
				Object: fmt.Sprintf("some values of column %s.%s", t, column.Name),
				Reason: "an earlier undo restored it while rows were missing; to get all values back, select " + xidFlag(together),
			})
		}
	}
	return nil
}

// columnsRestoredBy returns the columns that an older undo added to an existing table.
func (p *planner) columnsRestoredBy(ctx context.Context, u *olderUndo, t *rowchange.Table) ([]FormerColumn, error) {
	before, err := p.pasts.At(ctx, u.Start, t.DatabaseOID)
	if err != nil {
		return nil, err
	}
	old := before.Columns[formatOID(t.OID)]
	if len(old) == 0 {
		return nil, nil
	}
	after, err := p.pasts.At(ctx, u.End, t.DatabaseOID)
	if err != nil {
		return nil, err
	}
	// Columns are in the order of their attnums, and a new one gets the highest.
	existed := func(c FormerColumn) bool { return c.Number <= old[len(old)-1].Number }
	return slices.DeleteFunc(slices.Clone(after.Columns[formatOID(t.OID)]), existed), nil
}
