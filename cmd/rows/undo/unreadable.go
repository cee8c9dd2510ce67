package undo

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// relationsAt returns the relations of the plan's database, if it exists.
func (p *Plan) relationsAt(ctx context.Context, lsn pg.LSN) (map[pg.Oid]*pgcatalog.Relation, error) {
	return p.relationsIn(ctx, p.databaseOID, lsn)
}

const heapMethod = 2 // the OID of the access method

const otherTables = "--table undoes its changes to other tables"

func (p *Plan) refuseUnreadable(table, reason string) error {
	return fmt.Errorf("cannot undo %s: its changes to table %s are not known (%s); %s", p.subject(), rowout.Escape(table), reason, otherTables)
}

// findUnreadable lists the tables that the transactions may have changed without a trace in the history. That is no reason
// to refuse them, unless such a table was named, or rows may have moved between it and one that is undone.
func (p *Plan) findUnreadable(ctx context.Context) error {
	relations, err := p.relationsAt(ctx, p.Set.Last().End)
	if err != nil {
		return err
	}
	for _, oid := range slices.Sorted(maps.Keys(relations)) {
		r := relations[oid]
		u := rowout.Unreadable{Database: p.database, Table: nameOf(r)}
		switch {
		case r.Kind == 'f':
			u.Reason = "it is a foreign table"
		case r.Kind != 'r' || r.Persistence == 't':
			continue
		case r.Persistence == 'u':
			u.Reason = "it is unlogged"
		case r.Method != heapMethod:
			u.Reason = "its access method is not heap"
		default:
			continue
		}
		if p.selected != nil && p.selects(oid) {
			return p.refuseUnreadable(u.Table, u.Reason)
		} else if p.selected != nil && !p.Related {
			continue
		}
		for relations[r.Parent] != nil {
			r = relations[r.Parent]
		}
		for _, b := range p.batches {
			if b.table.OID == r.Oid && (b.has(insertRow) || b.has(deleteRow)) {
				return b.refuse("rows may have moved to or from partition %s, whose changes are not known (%s), and would be duplicated or lost; %s",
					rowout.Escape(u.Table), u.Reason, otherTables)
			}
		}
		p.unreadable = append(p.unreadable, u)
	}
	p.notes = slices.DeleteFunc(p.notes, func(note string) bool { return strings.HasPrefix(note, rowchange.UnknownNote) })
	return nil
}

// The texts of the warning about unreadable tables.
const (
	incompleteMessage = "the undo may be incomplete: the history cannot show changes to these tables, so any are not undone: "
	incompleteHint    = "Check these tables yourself. With --table, only the named tables are considered."
)

// incomplete is the warning about some unreadable tables.
func incomplete(tables []rowout.Unreadable) string {
	var list []string
	for _, u := range tables {
		list = append(list, u.Table+" ("+u.Reason+")")
	}
	return incompleteMessage + abridge(list)
}
