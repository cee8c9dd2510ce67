package rowchange

import (
	"context"
	"errors"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// maxUpdates bounds the versions of a row that Deleter follows.
const maxUpdates = 20

// Deleter follows the row that a transaction left at a TID through its later updates, up to a position. It returns the
// transaction or subtransaction that deleted the row or changed its key. If the trail ends earlier, because it is long or
// the table was truncated or rewritten, it returns the last one that updated the row, or 0.
func (s *Source) Deleter(ctx context.Context, t *Transaction, database, table pg.Oid, tid heap.TID, until pageapi.Position) (pg.TransactionID, error) {
	m, err := s.moment(ctx, until.Branch, t.End)
	if err != nil {
		return 0, err
	}
	names, err := m.catalogs(ctx)
	if err != nil {
		return 0, err
	}
	relation, ok, err := names.ByOid(ctx, database, table)
	if err != nil || !ok {
		return 0, err
	}
	past := s.Pages.Past(until.Branch)
	read := func(lsn pg.LSN) (heap.Tuple, error) {
		page, err := mvcc.ReadPage(ctx, past, relation.File, tid.Block, lsn)
		if errors.Is(err, mvcc.ErrAbsent) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		return mvcc.TupleAt(page, tid)
	}

	var last pg.TransactionID
	lo := t.End
	for range maxUpdates {
		tuple, err := read(lo)
		if err != nil || tuple == nil || last != 0 && tuple.Xmin() != last {
			return last, err
		}
		// The tuple's header is final just before it is pruned.
		for hi, try := until.LSN+1, until.LSN; hi-lo > 1; try = lo + (hi-lo)/2 {
			later, err := read(try)
			switch {
			case err != nil:
				return last, err
			case later != nil && later.Xmin() == tuple.Xmin():
				lo, tuple = try, later
			default:
				hi = try
			}
		}
		if m, err = s.moment(ctx, until.Branch, lo); err != nil {
			return last, err
		}
		updater, err := m.Updater(ctx, tuple)
		if err != nil {
			return last, err
		}
		if ok, err := m.Committed(ctx, updater); err != nil || !ok {
			return last, err
		}
		if last = updater; !hasSuccessor(tid, tuple) || tuple.Infomask2()&heap.KeysUpdated != 0 {
			break
		}
		tid = tuple.Ctid()
	}
	return last, nil
}
