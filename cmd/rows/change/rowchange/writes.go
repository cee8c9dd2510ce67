package rowchange

import (
	"context"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file tells which transaction did what to a row. NetChanges cannot: it combines the consecutive writes of selected
// transactions, and omits a row if they cancel each other.

// RowID tells the changed rows of one Set apart. It names the last version that a selected transaction wrote or deleted.
type RowID struct {
	Table pg.Oid
	TID   heap.TID
	Xmin  pg.TransactionID
	XID   pg.TransactionID // of that transaction
}

// RowID returns the ID of the changed row. The change must have been read with Filter.Lives.
func (c *Change) RowID() RowID {
	id := RowID{TID: c.Last.TID, Xmin: c.Last.Xmin, XID: c.XID}
	if c.Last.Table != nil {
		id.Table = c.Last.Table.OID
	}
	return id
}

// Write is what one transaction did to a row. Of a transaction that is not selected, only XID is known.
type Write struct {
	XID      pg.TransactionID
	Selected bool
	// ByDDL says that the transaction dropped a column of the row, or copied it to a new file.
	ByDDL bool
	// Old and New are as in Change.
	Old, New [][]byte
}

// WrittenRow is a row with its writes from the first selected one through the last, in commit order.
type WrittenRow struct {
	ID     RowID
	Table  *Table
	Writes []Write
}

func (f Filter) wantsEachWrite() bool { return f.onWrittenRow != nil }

// Writes calls fn for each row that a set of transactions wrote. Under the same filter, the rows have the IDs of their
// net changes. It leaves out the tables that NetChanges reports as unreadable, and reads nothing for a single transaction.
func (s *Source) Writes(ctx context.Context, set *Set, f Filter, fn func(WrittenRow)) error {
	if len(set.Transactions) < 2 {
		return nil
	}
	// This makes NetChanges call emitWrites for each row, in place of its own function.
	f.onWrittenRow = fn
	_, err := s.NetChanges(ctx, set, f, func(Change) error { return nil })
	return err
}

// emitWrites queues the versions of a row for printing. The row is emitted once the last of them has been printed.
func (g *versionGraph) emitWrites(ctx context.Context, list []transition) error {
	type request struct {
		version *rowVersion
		at      pg.LSN
		values  *[][]byte
	}
	var requests []request
	writes := make([]Write, len(list))
	for i, t := range list {
		w := &writes[i]
		*w = Write{XID: t.completedBy.XID, Selected: t.completedBy.selected}
		w.ByDDL = !t.inserts() && !t.deletes() && (t.onlyDropsColumn() || t.completedBy == t.new.block.file.assignedBy)
		if w.Selected && !t.inserts() {
			requests = append(requests, request{t.old, t.removedBy.Start, &w.Old})
		}
		if w.Selected && !t.deletes() {
			requests = append(requests, request{t.new, t.completedBy.End, &w.New})
		}
	}
	for i, r := range requests {
		err := g.queuePrint(ctx, r.version, r.at, func(values [][]byte) error {
			*r.values = values
			if i == len(requests)-1 {
				v := r.version
				id := RowID{Table: v.table().OID, TID: v.tid(), Xmin: v.xmin, XID: writes[len(writes)-1].XID}
				g.onWrittenRow(WrittenRow{ID: id, Table: v.table(), Writes: writes})
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
