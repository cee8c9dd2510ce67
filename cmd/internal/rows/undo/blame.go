package undo

import (
	"context"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// maxSearches bounds each kind of search of the history for one list. A search reads some dozens of pages.
const maxSearches = 100

// origin is the tuple that a transaction wrote, of a row that is gone.
type origin struct {
	position        int // in its list
	transaction     *rowchange.Transaction
	database, table pg.Oid
	tid             heap.TID
}

// NameTransactions completes the report from the history. It finds the transactions that removed rows,
// and replaces the IDs of subtransactions with those of their transactions.
func (in *Input) NameTransactions(ctx context.Context, r *Report) error {
	parents := map[pg.TransactionID]pg.TransactionID{0: 0}
	for _, l := range []*list{&r.conflicts, &r.merged} {
		l.deleters, l.parents = map[int]pg.TransactionID{}, parents
		for _, o := range l.gone {
			xid, err := in.source.Deleter(ctx, o.transaction, o.database, o.table, o.tid, in.now)
			if err != nil {
				return err
			}
			l.deleters[o.position], l.xids = xid, append(l.xids, xid)
		}
		for _, xid := range l.xids {
			if _, ok := parents[xid]; ok {
				continue
			}
			parent, err := in.parent(ctx, xid)
			if err != nil {
				return err
			}
			parents[xid] = parent
		}
	}
	return nil
}

// parent returns the transaction of a subtransaction. Any other xid, or one that the history lacks, stays as it is.
func (in *Input) parent(ctx context.Context, xid pg.TransactionID) (pg.TransactionID, error) {
	commits, err := in.source.Pages.CommitsOf(ctx, in.now, []pg.TransactionID{xid})
	if err != nil || len(commits) > 0 {
		return xid, err
	}
	t, err := in.source.Find(ctx, in.now.Branch, xid)
	if err == nil {
		return t.XID, nil
	}
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.OutOfWindow {
		err = nil
	}
	return xid, err
}
