package mvcc

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Transactions is the source of a Span.
type Transactions interface {
	CommitIndex
	// Snapshot returns a new snapshot, with Counters.
	Snapshot(ctx context.Context, at pg.LSN) (*Snapshot, error)
}

// Span attributes tuple versions to the commits in a range, even if pg_xact or pg_multixact was truncated within it. It
// remembers each transaction that it has looked up, and is not safe for concurrent use.
type Span struct {
	src        Transactions
	start, end *Snapshot
	commits    map[pg.TransactionID]Commit // zero for a transaction that had not committed at the end

	// truncated is the last result of beforeTruncation. The next record advances the oldest xid to nextOldest.
	truncated  *Snapshot
	nextOldest pg.TransactionID
}

// OpenSpan fails if the range has so many transactions that their IDs are ambiguous.
func OpenSpan(ctx context.Context, src Transactions, r Range) (s *Span, err error) {
	s = &Span{src: src, commits: map[pg.TransactionID]Commit{0: {}}}
	if s.start, err = src.Snapshot(ctx, r.After); err != nil {
		return nil, err
	}
	if s.end, err = src.Snapshot(ctx, r.Until); err != nil {
		return nil, err
	}
	if s.end.Counters.NextXID >= s.start.Counters.NextXID+1<<31 {
		return nil, fmt.Errorf("more than two billion transactions ran from %s to %s; use a shorter span", r.After, r.Until)
	}
	return s, nil
}

// Resolve returns those versions whose insertion had committed at the end of the span, and whose deletion had not at
// its start, with Updater, Born and Died set. The versions must have been read within the span.
func (s *Span) Resolve(ctx context.Context, versions []*Version) ([]*Version, error) {
	var live []*Version
	var inserters, unknown []pg.TransactionID // an inserter is 0 if it committed before the span
	for _, v := range versions {
		if v.Xmin() == 0 { // a killed speculative insertion
			continue
		}
		if gone, err := s.setUpdater(ctx, v); err != nil {
			return nil, err
		} else if gone {
			continue
		}
		var inserter pg.TransactionID
		if v.frozenAt == 0 || v.frozenAt > s.start.LSN {
			if old, err := s.committedBefore(ctx, v.Xmin()); err != nil {
				return nil, err
			} else if !old {
				inserter = v.Xmin()
			}
		}
		live, inserters = append(live, v), append(inserters, inserter)
		for _, xid := range []pg.TransactionID{inserter, v.Updater} {
			if _, ok := s.commits[xid]; !ok {
				unknown = append(unknown, xid)
			}
		}
	}
	slices.Sort(unknown)
	if err := s.findCommits(ctx, slices.Compact(unknown)); err != nil {
		return nil, err
	}
	committed := live[:0]
	for i, v := range live {
		if v.Born, v.Died = s.commits[inserters[i]], s.commits[v.Updater]; inserters[i] == 0 || v.Born.End != 0 {
			committed = append(committed, v)
		}
	}
	return committed, nil
}

// setUpdater sets v.Updater, and reports whether that transaction had committed at the start of the span.
func (s *Span) setUpdater(ctx context.Context, v *Version) (gone bool, err error) {
	snapshot := s.end
	if v.Infomask()&heap.XmaxIsMulti != 0 && !v.LockedOnly() && Precedes(v.Xmax(), s.end.Counters.OldestMulti) {
		snapshot = &Snapshot{Pages: s.src, LSN: v.Seen, Major: s.end.Major} // before pg_multixact was truncated
	}
	if v.Updater, err = snapshot.Updater(ctx, v.Tuple.Tuple); err != nil {
		return false, err
	}
	return s.committedBefore(ctx, v.Updater)
}

// committedBefore reports whether a transaction in a tuple's header had committed at the start of the span. One that
// is older than pg_xact had, because VACUUM removes all traces of aborted transactions before it truncates that.
func (s *Span) committedBefore(ctx context.Context, xid pg.TransactionID) (bool, error) {
	if c := s.start.Counters; xid != 0 && Precedes(xid, c.NextXID.XID()) && Precedes(xid, c.OldestXID) {
		return true, nil
	}
	return s.start.Committed(ctx, xid)
}

// findCommits adds to s.commits some ascending transactions that had not committed at the start of the span.
func (s *Span) findCommits(ctx context.Context, xids []pg.TransactionID) error {
	if len(xids) == 0 {
		return nil
	}
	indexed, err := s.src.CommitsOf(ctx, s.end.LSN, xids)
	if err != nil {
		return err
	}
	subtransactions := map[pg.LSN][]pg.TransactionID{} // by an LSN at which pg_xact has them as committed
	for _, xid := range xids {
		if c := indexed[xid]; c.End > s.start.LSN {
			s.commits[xid] = c
		} else if snapshot, err := s.beforeTruncation(ctx, xid); err != nil {
			return err
		} else if committed, err := snapshot.Committed(ctx, xid); err != nil {
			return err
		} else if committed {
			subtransactions[snapshot.LSN] = append(subtransactions[snapshot.LSN], xid)
		} else {
			s.commits[xid] = Commit{}
		}
	}
	for at, xids := range subtransactions {
		parents, err := ParentCommits(ctx, s.src, Range{s.start.LSN, at}, xids)
		if err != nil {
			return err
		}
		maps.Copy(s.commits, parents)
	}
	return nil
}

// beforeTruncation returns the last snapshot of the span in which pg_xact has the status of a transaction.
func (s *Span) beforeTruncation(ctx context.Context, xid pg.TransactionID) (*Snapshot, error) {
	if !Precedes(xid, s.end.Counters.OldestXID) {
		return s.end, nil
	}
	if s.truncated == nil || Precedes(xid, s.truncated.Counters.OldestXID) || !Precedes(xid, s.nextOldest) {
		low, high := s.start, s.end
		for high.LSN-low.LSN > 1 {
			if middle, err := s.src.Snapshot(ctx, low.LSN+(high.LSN-low.LSN)/2); err != nil {
				return nil, err
			} else if Precedes(xid, middle.Counters.OldestXID) {
				high = middle
			} else {
				low = middle
			}
		}
		s.truncated, s.nextOldest = low, high.Counters.OldestXID
	}
	return s.truncated, nil
}
