package rowchange

import (
	"context"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file finds the last version that one transaction gave each row that it updated, for comparison.scanChains. If it
// updated a row twice, the chain leads from a gone tuple through one that nobody else saw to a fresh one. All chains
// advance one step at a time, so that their tuples are read in batches.

// chain is a row that one transaction updated, on the way from its old version to its new one.
type chain struct {
	old     mvcc.Tuple       // the version from before the transaction
	next    heap.TID         // the one to examine next
	updater pg.TransactionID // must be the xmin of next
}

// follower follows t_ctid in one leaf, at the commit of the transaction that made the updates. No version that the
// transaction wrote can have been pruned before then.
type follower struct {
	after *pageread.Moment
	spool *pageread.Spool // of that moment
	leaf  *leaf
}

// follow takes the old versions of updated rows, and returns the old and new versions of those that still exist:
// olds[i] and news[i] are one row. It adds the old versions of the others to leaf.gone.
//
// In each round, the next tuple of a chain is one of these:
//
//   - Absent, or written by another transaction. The pointer is stale, and the row was deleted.
//   - Visible after the commit. It is the row's new version.
//   - Updated again. The chain stays open for another round.
//   - Deleted, or moved to another partition. Both count as deleted here.
func (f *follower) follow(ctx context.Context, updated []mvcc.Tuple) (olds, news []mvcc.Tuple, err error) {
	chains := make([]chain, len(updated))
	for i, old := range updated {
		if chains[i], err = f.leave(ctx, old, old.Tuple); err != nil {
			return nil, nil, err
		}
	}
	for len(chains) > 0 {
		tids := make([]heap.TID, len(chains))
		for i, c := range chains {
			tids[i] = c.next
		}
		tuples, err := f.spool.Read(ctx, f.leaf.new.File, tids)
		if err != nil {
			return nil, nil, err
		}
		open := chains[:0]
		for i, c := range chains {
			t := tuples[i]
			if t == nil || t.Xmin() != c.updater {
				f.leaf.gone.Add(c.old.TID)
				continue
			}
			switch visible, err := f.after.Visible(ctx, t); {
			case err != nil:
				return nil, nil, err
			case visible:
				olds = append(olds, c.old)
				news = append(news, mvcc.Tuple{Tuple: t, TID: c.next})
			case pageread.HasSuccessor(c.next, t):
				if c, err = f.leave(ctx, c.old, t); err != nil {
					return nil, nil, err
				}
				open = append(open, c)
			default:
				f.leaf.gone.Add(c.old.TID)
				if pageread.MovedAway(t) {
					f.leaf.moved.Add(c.old.TID)
				}
			}
		}
		chains = open
		if err := ctx.Err(); err != nil {
			return nil, nil, err
		}
	}
	return olds, news, nil
}

// leave returns the chain of a row that has got as far as an updated tuple.
func (f *follower) leave(ctx context.Context, old mvcc.Tuple, reached heap.Tuple) (chain, error) {
	updater, err := f.after.Updater(ctx, reached)
	return chain{old: old, next: reached.Ctid(), updater: updater}, err
}
