package plan

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/read/pageread"
)

// This file finds the tables whose changes the history cannot show: unlogged and foreign ones, and those of other
// access methods.

const heapMethod = 2 // the OID of the access method

const otherTables = "--table undoes its changes to other tables"

func (p *Plan) refuseUnreadable(table string, cause error) error {
	return fmt.Errorf("cannot undo %s: its changes to table %s are not known (%w); %s", p.Subject(), rowout.Escape(table), cause, otherTables)
}

// findUnreadable lists the tables that the transactions may have changed without a trace in the history. That is no reason
// to refuse them, unless such a table was named, or rows may have moved between it and one that is undone.
func (p *planner) findUnreadable(ctx context.Context) error {
	relations, err := p.RelationsAt(ctx, p.Outline.Set.Last().End)
	if err != nil {
		return err
	}
	for _, oid := range slices.Sorted(maps.Keys(relations)) {
		r := relations[oid]
		u := rowout.Unreadable{Database: p.Database, Table: nameOf(r)}
		switch {
		case r.Kind == pageread.ForeignTable:
			u.Reason = "it is a foreign table"
		case r.Kind != pageread.OrdinaryTable || r.Persistence == pageread.Temporary:
			continue
		case r.Persistence == pageread.Unlogged:
			u.Reason = "it is unlogged"
		case r.Method != heapMethod:
			u.Reason = "its access method is not heap"
		default:
			continue
		}
		if p.HasTableFilter() && p.selects(oid) {
			return p.refuseUnreadable(u.Table, errors.New(u.Reason))
		} else if p.HasTableFilter() && !p.Options.Related {
			continue
		}
		// A row that moved to or from an unreadable partition looks like a delete or an insert in the batch of its root.
		for relations[r.Parent] != nil {
			r = relations[r.Parent]
		}
		for _, b := range p.Batches {
			if b.Table.OID == r.Oid && (b.Has(Insert) || b.Has(Delete)) {
				return p.Refuse(b, "rows may have moved to or from partition %s, whose changes are not known (%s), and would be duplicated or lost; %s",
					rowout.Escape(u.Table), u.Reason, otherTables)
			}
		}
		p.Unreadable = append(p.Unreadable, u)
	}

	// Plan.Unreadable replaces the note of package rowchange about such tables.
	p.Notes = slices.DeleteFunc(p.Notes, func(note string) bool { return strings.HasPrefix(note, rowchange.UnknownNote) })
	return nil
}
