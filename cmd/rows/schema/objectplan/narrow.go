package objectplan

import (
	"context"
	"fmt"
)

// This file applies an undo's choice of tables to its pieces.

// applyTableChoice sets piece.selected. Without a choice it selects all. Otherwise it selects what DROP TABLE ...
// CASCADE of the chosen tables would take, the parts of that, and what those need, other than further tables and their
// columns. A selected piece that needs one of those is left out and reported, unless the destination has what it needs.
func (r *Recovery) applyTableChoice(ctx context.Context) error {
	var roots []objectID
	for _, oid := range r.Tables {
		roots = append(roots, relationID(fmt.Sprint(oid)))
	}
	// With --related, the choice extends along foreign keys.
	if r.Related {
		err := r.source.queryObjects(ctx, relatedQuery, roots, func(o objectID, _ []string) { roots = append(roots, o) })
		if err != nil {
			return err
		}
	}
	went, err := r.source.dropCascade(ctx, roots...)
	if err != nil {
		return err
	}
	for id, p := range r.pieceOf {
		id.column = wholeObject // a column goes by its table
		p.selected = went[id]
	}
	// Spread the selection to parts and to needed pieces, until it no longer grows.
	for grown := true; grown; {
		grown = false
		choose := func(p *piece) {
			grown = grown || !p.selected
			p.selected = true
		}
		for _, p := range r.pieces {
			if r.selectsAllTables() || (p.whole != nil && p.whole.selected) {
				choose(p)
			}
			for _, needed := range p.needs {
				if p.selected && needed.kind != "TABLE" && needed.kind != kindColumn {
					choose(needed)
				}
			}
		}
	}
	return nil
}

// relatedQuery returns the tables that depend on the given ones by foreign keys, and all that those refer to.
//
// For orders, down adds order_lines, and up adds customers and products.
const relatedQuery = `WITH RECURSIVE
    down (id) AS (SELECT objid FROM ` + givenObjects + `
        UNION SELECT conrelid FROM down JOIN pg_constraint ON confrelid = id),
    up AS (TABLE down
        UNION SELECT confrelid FROM up JOIN pg_constraint ON conrelid = id AND contype = 'f')
SELECT 'pg_class'::regclass::oid, id, 0 FROM up`
