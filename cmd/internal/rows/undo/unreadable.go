package undo

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
)

// findUnreadable lists the tables that a transaction may have changed without a trace in the history. That is no reason
// to refuse it, unless rows may have moved between such a table and one that is undone.
func (in *Input) findUnreadable(ctx context.Context, t *rowchange.Transaction) error {
	const heapMethod = 2
	database := in.batches[0].table
	names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(in.source.Pages.Past(in.now.Branch)), t.End)
	if err != nil || names.Databases()[database.DatabaseOID] == "" {
		return err
	}
	relations, err := names.Relations(ctx, database.DatabaseOID)
	if err != nil {
		return err
	}
	for _, oid := range slices.Sorted(maps.Keys(relations)) {
		r := relations[oid]
		u := rowout.Unreadable{Database: database.Database, Table: pgcatalog.RelName{Schema: r.Schema, Relation: r.Name}.String()}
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
		for relations[r.Parent] != nil {
			r = relations[r.Parent]
		}
		for _, b := range in.batches {
			if b.transaction == t && b.table.OID == r.Oid && b.inserts+b.deletes > 0 {
				return b.refuse("rows may have moved to or from partition %s, whose changes are not known (%s), and would be duplicated or lost; "+
					"--table undoes its changes to other tables", rowout.Escape(u.Table), u.Reason)
			}
		}
		if !slices.Contains(in.unreadable, u) {
			in.unreadable = append(in.unreadable, u)
		}
	}
	in.notes = slices.DeleteFunc(in.notes, func(note string) bool { return strings.HasPrefix(note, rowchange.UnknownNote) })
	return nil
}

// The texts of the warning about unreadable tables.
const (
	incompleteMessage = "the undo may be incomplete: the history cannot show changes to these tables, so any are not undone: "
	incompleteHint    = "Check these tables yourself. With --table, only the named tables are considered."
)

// incomplete is the warning about some unreadable tables.
func incomplete(tables []rowout.Unreadable) string {
	const listed = 10
	var list []string
	for _, u := range tables[:min(len(tables), listed)] {
		list = append(list, u.Table+" ("+u.Reason+")")
	}
	if len(tables) > listed {
		list = append(list, fmt.Sprintf("and %d more", len(tables)-listed))
	}
	return incompleteMessage + commas(list...)
}
