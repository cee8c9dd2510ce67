package undo

import (
	"context"

	"everpage/pageapi"
	"everpage/wal/pg"
)

// maxSearches bounds the searches of the history for one list. A search reads some dozens of pages.
const maxSearches = 100

// NameTransactions replaces the IDs of subtransactions in a report with those of their transactions, and finds those that
// deleted missing parents.
func (p *Plan) NameTransactions(ctx context.Context, r *Report) error {
	parents := map[pg.TransactionID]pg.TransactionID{0: 0}
	for _, l := range []*list{&r.conflicts, &r.merged} {
		l.parents = parents
		for _, xid := range l.xids {
			if _, ok := parents[xid]; ok {
				continue
			}
			parent, err := p.parent(ctx, xid)
			if err != nil {
				return err
			}
			parents[xid] = parent
		}
	}
	return p.findParentDeleters(ctx, r)
}

// parent returns the transaction of a subtransaction. Any other xid, or one that the history lacks, stays as it is.
func (p *Plan) parent(ctx context.Context, xid pg.TransactionID) (pg.TransactionID, error) {
	commits, err := p.Source.Pages.CommitsOf(ctx, p.Now, []pg.TransactionID{xid})
	if err != nil || len(commits) > 0 {
		return xid, err
	}
	t, err := p.Source.Find(ctx, p.Now.Branch, xid)
	if err == nil {
		return t.XID, nil
	}
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.OutOfWindow {
		err = nil
	}
	return xid, err
}
