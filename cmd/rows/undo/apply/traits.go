package apply

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/undo/plan"
)

// This file notes how the destination differs from the dropped objects in what an undo does not restore (plan.Traits),
// such as the version of an extension, or the indexes of a table that was created again.

// differingTraits returns a note for each trait that differs in the destination, apart from those that are being restored.
func differingTraits(ctx context.Context, conn *pgconn.PgConn, t plan.Traits, restored ...string) (notes []string, _ error) {
	if len(t.Former) == 0 {
		return nil, nil
	}
	now, err := t.Read(ctx, conn)
	if err != nil {
		return nil, err
	}
	for _, label := range slices.Sorted(maps.Keys(now)) {
		if former, ok := t.Former[label]; ok && former != now[label] && !slices.Contains(restored, label) {
			notes = append(notes, fmt.Sprintf("%s is not restored: it was %s, and is %s", label, former, now[label]))
		}
	}
	return notes, nil
}

// noteUnrestoredDifferences adds those notes to the program. It runs after prepareObjects, which decides whose types are
// restored.
func (p *Program) noteUnrestoredDifferences(db database) error {
	var retyped []string
	for _, t := range p.restoredTypes {
		// This must match the label that the query of plan.Traits gives a column's type.
		retyped = append(retyped, "the type of "+p.plan.Restoration.CurrentObjects[t.ID].Label)
	}
	notes, err := differingTraits(db.ctx, db.conn, p.plan.Restoration.Traits, retyped...)
	p.schedule.Notes = append(p.schedule.Notes, notes...)
	return err
}

// compareExtensions notes the extensions that will have another version in a rebuilt database. from is a clone of the
// dropped database, and to its empty copy.
func (b *Rebuild) compareExtensions(ctx context.Context, from *pgconn.Config, to *pgconn.PgConn) error {
	conn, err := pgconn.ConnectConfig(ctx, from)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	names, err := session.Query(ctx, conn, "SELECT extname FROM pg_extension")
	if err != nil {
		return err
	}
	// nil asks for the traits of no table, since the copy has their whole definitions.
	versions, err := plan.ReadTraits(ctx, conn, slices.Concat(names...), nil)
	if err != nil {
		return err
	}
	notes, err := differingTraits(ctx, to, versions)
	b.report.Notes = append(b.report.Notes, notes...)
	return err
}
