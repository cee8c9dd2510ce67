package rowhistory

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"

	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// precedes compares transaction IDs or multixact IDs, which wrap around.
func precedes(a, b uint32) bool { return int32(a-b) < 0 }

// outcomes finds out how transactions ended, as far as a period is concerned.
type outcomes struct {
	*reader
	period     *period
	major      pg.Major
	start, end pg.CheckPoint // the counters at the period's ends
	slru       map[slruVersion]pg.Page
	commits    map[pg.TransactionID]pageapi.Commit // within the period; that of its parent for a subtransaction
}

type slruVersion struct {
	key pg.PageKey
	at  pg.LSN
}

// date sets born and died, and returns the tuples whose insertion committed by the period's end and whose deletion had
// not committed at its start, in the order of their commits.
func (r *reader) date(ctx context.Context, p *period, tuples []*tuple) ([]*tuple, error) {
	if len(tuples) == 0 {
		return nil, nil
	}
	start, err := r.past.Cluster(ctx, p.from)
	if err != nil {
		return nil, err
	}
	end, err := r.past.Cluster(ctx, p.to)
	if err != nil {
		return nil, err
	}
	o := &outcomes{reader: r, period: p, major: end.Control.Major, start: start.Control.Copy, end: end.Control.Copy, slru: map[slruVersion]pg.Page{}}

	deleters := map[*tuple]pg.TransactionID{}
	open := map[pg.TransactionID]bool{}
	for _, t := range tuples {
		if t.Xmin() == 0 {
			continue
		}
		deleter, err := o.deleter(ctx, t)
		if err != nil {
			return nil, err
		}
		if gone, err := o.committedBefore(ctx, deleter); err != nil {
			return nil, err
		} else if gone {
			continue
		}
		if !t.settled {
			if t.settled, err = o.committedBefore(ctx, t.Xmin()); err != nil {
				return nil, err
			}
		}
		if !t.settled {
			open[t.Xmin()] = true
		}
		deleters[t], open[deleter] = deleter, true
	}
	delete(open, 0)
	if err := o.findCommits(ctx, slices.Sorted(maps.Keys(open))); err != nil {
		return nil, err
	}

	var committed []*tuple
	for t, deleter := range deleters {
		if !t.settled {
			if t.born = o.commits[t.Xmin()]; t.born.End == 0 {
				continue
			}
		}
		t.died = o.commits[deleter]
		committed = append(committed, t)
	}
	slices.SortFunc(committed, func(a, b *tuple) int { return cmp.Compare(a.born.End, b.born.End) })
	return committed, nil
}

func (o *outcomes) slruPage(ctx context.Context, slru pg.SLRU, number uint32, at pg.LSN) (pg.Page, error) {
	v := slruVersion{pg.SLRUPage(slru, number), at}
	if o.slru[v] == nil {
		page := make(pg.Page, pg.BlockSize)
		if err := o.past.ReadBlocks(ctx, v.key.RelFork, v.key.Block, at, page); err != nil {
			return nil, fmt.Errorf("could not read page %d of %s at %s: %w", number, slru, at, err)
		}
		o.slru[v] = page
	}
	return o.slru[v], nil
}

func (o *outcomes) committedAt(ctx context.Context, xid pg.TransactionID, at pg.LSN) (bool, error) {
	page, err := o.slruPage(ctx, pg.Xact, xid/pg.XactsPerPage, at)
	return err == nil && heap.StatusOf(page, xid) == heap.Committed, err
}

// committedBefore reports whether a transaction had committed at the period's start.
func (o *outcomes) committedBefore(ctx context.Context, xid pg.TransactionID) (bool, error) {
	if xid < pg.FirstNormalXID {
		return xid != 0, nil
	}
	if !precedes(xid, uint32(o.start.NextXID)) {
		return false, nil
	}
	if precedes(xid, o.start.OldestXID) { // VACUUM has removed what aborted
		return true, nil
	}
	return o.committedAt(ctx, xid, o.period.from)
}

// deleter returns the transaction that deleted or updated a tuple, whether or not it committed, or 0.
func (o *outcomes) deleter(ctx context.Context, t *tuple) (pg.TransactionID, error) {
	switch {
	case t.Infomask()&heap.XmaxInvalid != 0 || t.LockedOnly():
		return 0, nil
	case t.Infomask()&heap.XmaxIsMulti == 0:
		return t.Xmax(), nil
	}
	multi, at, counters := t.Xmax(), o.period.to, o.end
	if precedes(multi, counters.OldestMulti) {
		then, err := o.past.Cluster(ctx, t.seen)
		if err != nil {
			return 0, err
		}
		at, counters = t.seen, then.Control.Copy
	}
	first, err := o.memberOffset(ctx, multi, at)
	if err != nil {
		return 0, err
	}
	mask := uint64(math.MaxUint64) >> (64 - 8*o.major.MultiXactOffsetSize())
	// A multixact that is not for locks alone has exactly one updater, so the search ends within it.
	for offset := first; offset != counters.NextMultiOffset; offset = (offset + 1) & mask {
		page, err := o.slruPage(ctx, pg.MultiXactMembers, uint32(offset/pg.MembersPerPage), at)
		if err != nil {
			return 0, err
		}
		const lastLockStatus = 3 // MultiXactStatusForUpdate
		group, i := page[offset%pg.MembersPerPage/pg.MembersPerGroup*pg.MemberGroupSize:], offset%pg.MembersPerGroup
		xid := le.Uint32(group[pg.MembersPerGroup+4*i:])
		if xid == 0 && offset != 0 {
			break
		}
		if group[i] > lastLockStatus {
			return xid, nil
		}
	}
	return 0, fmt.Errorf("multixact %d of tuple %s in table %s has no updater at %s", multi, t.tid, t.leaf.name, at)
}

func (o *outcomes) memberOffset(ctx context.Context, multi pg.MultiXactID, at pg.LSN) (uint64, error) {
	perPage, size := o.major.MultiXactOffsetsPerPage(), o.major.MultiXactOffsetSize()
	page, err := o.slruPage(ctx, pg.MultiXactOffsets, multi/perPage, at)
	if err != nil {
		return 0, err
	}
	var entry [8]byte
	copy(entry[:size], page[int(multi%perPage)*size:])
	return le.Uint64(entry[:]), nil
}

// findCommits sets o.commits for transactions that had not committed at the period's start.
func (o *outcomes) findCommits(ctx context.Context, xids []pg.TransactionID) error {
	o.commits = map[pg.TransactionID]pageapi.Commit{}
	if len(xids) == 0 {
		return nil
	}
	indexed, err := o.pages.CommitsOf(ctx, o.at(o.period.to), xids)
	if err != nil {
		return err
	}
	subtransactions := map[pg.LSN][]pg.TransactionID{} // by an LSN at which pg_xact has them as committed
	var last retained
	for _, xid := range xids {
		if c := indexed[xid]; c.End > o.period.from {
			o.commits[xid] = c
			continue
		}
		at := o.period.to
		if precedes(xid, o.end.OldestXID) {
			if last.at == 0 || precedes(xid, last.oldest) || !precedes(xid, last.nextOldest) {
				if last, err = o.lastRetained(ctx, xid); err != nil {
					return err
				}
			}
			at = last.at
		}
		if committed, err := o.committedAt(ctx, xid, at); err != nil {
			return err
		} else if committed {
			subtransactions[at] = append(subtransactions[at], xid)
		}
	}
	for at, xids := range subtransactions {
		parents, err := o.findParents(ctx, o.period.from, at, xids)
		if err != nil {
			return err
		}
		maps.Copy(o.commits, parents)
	}
	return nil
}

// retained is an LSN after which pg_xact forgets the transactions from oldest up to, but not including, nextOldest.
type retained struct {
	at                 pg.LSN
	oldest, nextOldest pg.TransactionID
}

// lastRetained finds where in the period pg_xact forgot a transaction.
func (o *outcomes) lastRetained(ctx context.Context, xid pg.TransactionID) (retained, error) {
	r := retained{o.period.from, o.start.OldestXID, o.end.OldestXID}
	for high := o.period.to; high-r.at > 1; {
		middle := r.at + (high-r.at)/2
		then, err := o.past.Cluster(ctx, middle)
		if err != nil {
			return r, err
		}
		if oldest := then.Control.Copy.OldestXID; precedes(xid, oldest) {
			high, r.nextOldest = middle, oldest
		} else {
			r.at, r.oldest = middle, oldest
		}
	}
	return r, nil
}
