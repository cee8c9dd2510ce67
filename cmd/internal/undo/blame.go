package undo

import (
	"context"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// maxSearches bounds the searches of the history for one report. Each reads some dozens of pages.
const maxSearches = 100

// NameTransactions completes the report from the history. It finds the transactions that removed rows,
// and replaces the IDs of subtransactions with those of their transactions.
func (in *Input) NameTransactions(ctx context.Context, r *Report) (err error) {
	searches := 0
	parents := map[pg.TransactionID]pg.TransactionID{0: 0}
	for _, list := range [][]Conflict{r.Conflicts, r.Merged} {
		for i := 0; i < len(list) && searches < maxSearches; i++ {
			c := &list[i]
			if o := c.origin; o != nil {
				searches++
				if c.XID, err = in.source.Deleter(ctx, o.transaction, o.database, o.table, o.tid, in.now); err != nil {
					return err
				}
			}
			if _, ok := parents[c.XID]; !ok {
				searches++
				if parents[c.XID], err = in.parent(ctx, c.XID); err != nil {
					return err
				}
			}
			c.XID = parents[c.XID]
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
