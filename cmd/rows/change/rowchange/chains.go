package rowchange

import (
	"context"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file finds the last version that one transaction gave each row that it updated, for comparison.scanChains. If it
// updated a row twice, the chain leads from a gone tuple through one that nobody else saw to a fresh one. All chains
// advance one step at a time, so that their pages are read in batches.

// cachedPages bounds a cache of pages.
const cachedPages = 2048

// chain is a row that one transaction updated, on the way from its old version to its new one.
type chain struct {
	old, next heap.TID         // the version from before the transaction, and the one to examine next
	updater   pg.TransactionID // must be the xmin of next
}

// follower follows t_ctid at the commit of the transaction that made the updates. No version that the transaction
// wrote can have been pruned before then.
type follower struct {
	after *pageread.Moment
	file  pg.RelFileLocator
	pages map[pg.BlockNumber]pg.Page
	moved pageread.TIDSet // receives the old versions of the rows that went on to another partition
}

// follow returns the TIDs of the old and new versions of the rows that still exist, and those of the deleted ones.
//
// olds[i] and news[i] are one row, and deleted has old versions. In each round, the next tuple of a chain is one of
// these:
//
//   - Absent, or written by another transaction. The pointer is stale, and the row was deleted.
//   - Visible after the commit. It is the row's new version.
//   - Updated again. The chain stays open for another round.
//   - Deleted, or moved to another partition. Both count as deleted here.
func (f *follower) follow(ctx context.Context, chains []chain) (olds, news, deleted []heap.TID, err error) {
	for len(chains) > 0 {
		if err := f.load(ctx, chains); err != nil {
			return nil, nil, nil, err
		}
		open := chains[:0]
		for _, c := range chains {
			t, err := mvcc.TupleAt(f.pages[c.next.Block], c.next)
			if err != nil {
				return nil, nil, nil, err
			}
			if t == nil || t.Xmin() != c.updater {
				deleted = append(deleted, c.old)
				continue
			}
			switch visible, err := f.after.Visible(ctx, t); {
			case err != nil:
				return nil, nil, nil, err
			case visible:
				olds, news = append(olds, c.old), append(news, c.next)
			case pageread.HasSuccessor(c.next, t):
				if c.updater, err = f.after.Updater(ctx, t); err != nil {
					return nil, nil, nil, err
				}
				c.next = t.Ctid()
				open = append(open, c)
			default:
				if deleted = append(deleted, c.old); pageread.MovedAway(t) {
					f.moved.Add(c.old)
				}
			}
		}
		chains = open
		if err := ctx.Err(); err != nil {
			return nil, nil, nil, err
		}
	}
	return olds, news, deleted, nil
}

// load reads the pages that the chains lead to next.
func (f *follower) load(ctx context.Context, chains []chain) error {
	if len(f.pages) > cachedPages {
		clear(f.pages)
	}
	var missing []pg.BlockNumber
	for _, c := range chains {
		if f.pages[c.next.Block] == nil {
			missing = append(missing, c.next.Block)
		}
	}
	slices.Sort(missing)
	missing = slices.Compact(missing)
	pages, err := f.after.ReadPages(ctx, f.file, missing)
	for i, page := range pages {
		f.pages[missing[i]] = page
	}
	return err
}
