package objects

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/wal/pg"
)

// This file compares a dropped database with the one that was created under its name.

// Succession is a dropped database and the one that has its name.
type Succession struct {
	Name           string
	OID, Successor pg.Oid
	Drop           *rowchange.Transaction // its Start is the last position at which the database was intact
	Later          *rowchange.Set         // the selected transactions in the successor; it may be empty
}

// CompareSuccession is Compare as if the two databases were one, and the drop had destroyed all objects in it. The
// successor exists at now.
//
// It first records the drop, by comparing the old database with the successor as it was before its first selected DDL, or
// else at now. Only objects with the same OID in both survive, such as the schema public. It then adds the selected DDL
// in the successor as usual.
func CompareSuccession(ctx context.Context, source *rowchange.Source, s Succession, now pg.LSN) (*Difference, error) {
	c := newComparison(source, s.Later.Branch)
	if _, err := c.findDDL(ctx, source.Pages, s.Later); err != nil {
		return nil, err
	}
	before, err := Read(ctx, c.src, s.Drop.Start, s.OID)
	if err != nil {
		return nil, err
	}
	if len(c.DDL) > 0 {
		now = c.DDL[0].Start
	}
	if c.previous, err = Read(ctx, c.src, now, s.Successor); err != nil {
		return nil, err
	}
	// compare takes what c.previous lacks for the work of unselected transactions, as the successor's own objects are.
	maps.DeleteFunc(c.previous, func(id ID, _ *Object) bool { return before[id] == nil })
	for id, o := range before {
		if !o.Catalog.Shared && !o.equal(c.previous[id]) {
			c.record(id, o, c.previous[id])
		}
	}
	if len(c.DDL) > 0 {
		if err := c.compare(ctx, s.Successor, c.DDL); err != nil {
			return nil, err
		}
	}
	c.DDL = slices.Insert(c.DDL, 0, s.Drop)
	c.DatabaseOID = s.Successor
	return c.finish(s.Name), nil
}
