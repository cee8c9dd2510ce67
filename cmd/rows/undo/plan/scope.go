package plan

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/pageread"
	"everpage/wal/pg"
)

// The scope of an undo is the tables in which it had changes to revert, whether or not it had to write them. Its mark
// lists them, so that the undo of another accident need not consider it for other tables. This file computes the scope,
// and looks tables up in that of an older undo.

// findScope sets Plan.Scope. It follows spool.
func (p *planner) findScope(ctx context.Context) error {
	if !p.hasDatabase() {
		return nil
	}
	scope := map[pg.Oid]bool{}
	// The OID of a column is that of its table.
	for _, o := range p.Outline.Objects.Destroyed {
		if o.Kind == "column" {
			scope[o.OID] = true
		}
	}
	now, err := p.catalogAt(ctx, p.DatabaseOID, p.Outline.Now.LSN)
	if err != nil {
		return err
	}
	for _, b := range p.Batches {
		if b.inScope {
			for _, oid := range aliases(now, b.Table) {
				scope[oid] = true
			}
		}
	}
	p.Scope = slices.Sorted(maps.Keys(scope))
	return nil
}

// maySelect reports whether the options let the undo write a table or partition.
func (p *Plan) maySelect(t *rowchange.Table) bool {
	return p.Options.Related || p.SelectsTable(t) || p.SelectsTable(t.Top())
}

// aliases returns the OID of a table, and that of the table which has its name in a catalog.
func aliases(c pageread.Catalog, t *rowchange.Table) []pg.Oid {
	if namesake := c.Table(t.Schema, t.Name); namesake != nil {
		return []pg.Oid{t.OID, namesake.Oid}
	}
	return []pg.Oid{t.OID}
}

func (p *Plan) catalogAt(ctx context.Context, db pg.Oid, lsn pg.LSN) (pageread.Catalog, error) {
	m, err := pageread.Open(ctx, p.Outline.Source.Pages, p.Outline.Now.Branch, lsn)
	if err != nil {
		return pageread.Catalog{}, err
	}
	return m.Catalog(ctx, p.Outline.databaseAt(db, lsn))
}

// inScope reports whether an older undo may have dealt with the rows of a table. Changes that cancel each other add no
// table to a scope, so that of an undo which names selected transactions proves nothing.
func (p *planner) inScope(ctx context.Context, u *olderUndo, t *rowchange.Table) (bool, error) {
	top := t.Top()
	// Its mark may list the table under the OID of a namesake.
	if u.namesSelected || u.Concerns(top.OID) {
		return true, nil
	}
	if found, known := u.scopeCache[idOf(top)]; known {
		return found, nil
	}
	then, err := p.catalogAt(ctx, top.DatabaseOID, u.Start)
	if err != nil {
		return false, err
	}
	u.scopeCache[idOf(top)] = slices.ContainsFunc(aliases(then, top), u.Concerns)
	return u.scopeCache[idOf(top)], nil
}
