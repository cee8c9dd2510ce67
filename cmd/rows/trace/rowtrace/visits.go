package rowtrace

import (
	"context"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/wal/pg"
)

// This file tells which later writes went to the rows that some transactions changed. A caller that knows those writes
// by their tuples can thus connect them with the earlier changes, whatever became of keys and values in between.

// Visit is one write of a traced row.
type Visit struct {
	XID             pg.TransactionID
	IdentityUnknown bool   // from here on, the row cannot be told from others
	Table           pg.Oid // the table or partition that has Tuple
	// Tuple is a version that the write removed or added. An update makes a visit for each.
	Tuple pageread.TupleID
}

// Visits follows the rows of a set's changes in one partition tree, from their first steps up to Until. It passes on
// each write with the change of its row. The changes must have been read with rowchange.Filter.Lives, and the tracer must
// have no Selected transactions.
func (t *Tracer) Visits(ctx context.Context, set *rowchange.Set, changes []rowchange.Change, fn func(*rowchange.Change, Visit)) error {
	byTable := map[*rowchange.Table][]*Trace{}
	for i := range changes {
		c := &changes[i]
		// A trace begins at To, the version that the first step left. After a deletion it begins as absent, with the
		// deleted version, and FollowReinsert continues it in any insertion of that key with equal values.
		first := c.Steps[0]
		table := first.To.Table
		r := &Trace{TID: first.To.TID, Xmin: first.To.Xmin, At: first.To.At}
		if first.Kind == rowlife.Delete {
			last, err := t.locate(ctx, c.Last)
			if err != nil {
				return err
			}
			table = c.Last.Table
			r = &Trace{At: set.Of(c.XID).End, Fate: RowDeleted, Events: []rowlife.Event{{Kind: rowlife.Delete}}, last: *last}
		}
		r.FollowReinsert = true
		r.onVisit = func(v Visit) { fn(c, v) }
		byTable[table] = append(byTable[table], r)
	}
	for table, traces := range byTable {
		if err := t.Follow(ctx, table, traces); err != nil {
			return err
		}
	}
	return nil
}

// visit passes on one side of an event, unless the row was absent on that side.
func (r *Trace) visit(e rowlife.Event, v version) {
	if r.onVisit != nil && !v.isAbsent() {
		r.onVisit(Visit{e.XID, e.IdentityUnknown, v.relation.Oid, pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}})
	}
}
