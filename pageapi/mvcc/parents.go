package mvcc

import (
	"context"
	"errors"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/wal/pg"
)

// Commit is the commit record of a top-level transaction, which is invisible at Start and visible at End.
type Commit struct {
	XID        pg.TransactionID
	Start, End pg.LSN
	Time       pg.Timestamp
}

// CommitIndex finds commit records. It must be safe for concurrent use.
type CommitIndex interface {
	Pages
	// CommitsOf returns the newest commit at or before an LSN of each top-level transaction among xids. An omission
	// only makes the search for that commit slower.
	CommitsOf(ctx context.Context, at pg.LSN, xids []pg.TransactionID) (map[pg.TransactionID]Commit, error)
	// CommitAt returns the commit record that ends at an LSN, or an error.
	CommitAt(ctx context.Context, end pg.LSN) (Commit, error)
}

// likelyParents is how many transaction IDs before that of a subtransaction are tried first as its parent's.
const likelyParents pg.TransactionID = 16

// parentSearch is one call of ParentCommits.
type parentSearch struct {
	src    CommitIndex
	group  *errgroup.Group
	likely map[pg.TransactionID]Commit

	mu    sync.Mutex
	found map[pg.TransactionID]Commit
}

// ParentCommits returns, for each of some ascending subtransactions, the commit of its top-level transaction. It
// searches for the record that changed the subtransaction's status in pg_xact, which must be committed at the end of
// the range and not at its start. That takes two reads if the parent is the preceding transaction.
func ParentCommits(ctx context.Context, src CommitIndex, r Range, xids []pg.TransactionID) (_ map[pg.TransactionID]Commit, err error) {
	var guesses []pg.TransactionID
	for _, xid := range xids {
		for guess := xid - 1; xid-guess <= likelyParents && guess >= pg.FirstNormalXID; guess-- {
			guesses = append(guesses, guess)
		}
	}
	s := &parentSearch{src: src, found: map[pg.TransactionID]Commit{}}
	if s.likely, err = src.CommitsOf(ctx, r.Until, guesses); err != nil {
		return nil, err
	}
	s.group, ctx = errgroup.WithContext(ctx)
	s.group.SetLimit(parallelReads)
	s.group.Go(func() error { return s.bisect(ctx, r, xids) })
	return s.found, s.group.Wait()
}

// probe returns the LSN at which to split a range: an end of a likely parent's commit record, or else the middle. If
// the range holds just one record, probe returns 0 and that record.
func (s *parentSearch) probe(ctx context.Context, r Range, xids []pg.TransactionID) (pg.LSN, Commit, error) {
	for _, xid := range []pg.TransactionID{xids[len(xids)/2], xids[0]} {
		for i := range likelyParents {
			switch c := s.likely[xid-1-i]; {
			case c.End <= r.After || c.End > r.Until:
			case c.Start > r.After:
				return c.Start, Commit{}, nil
			case c.End < r.Until:
				return c.End, Commit{}, nil
			default:
				return 0, c, nil
			}
		}
	}
	if r.Until-r.After > 1 {
		return r.After + (r.Until-r.After)/2, Commit{}, nil
	}
	c, err := s.src.CommitAt(ctx, r.Until)
	return 0, c, err
}

// bisect finds the commits of subtransactions that committed in a range.
func (s *parentSearch) bisect(ctx context.Context, r Range, xids []pg.TransactionID) error {
	if len(xids) == 0 {
		return nil
	}
	middle, commit, err := s.probe(ctx, r, xids)
	if middle == 0 {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, xid := range xids {
			s.found[xid] = commit
		}
		return err
	}
	var early, late []pg.TransactionID
	snapshot, absent := Snapshot{Pages: s.src, LSN: middle}, map[uint32]bool{} // the pages that pg_xact lacks so far
	for _, xid := range xids {
		committed := false
		if page := xid / pg.XactsPerPage; !absent[page] {
			if committed, err = snapshot.Committed(ctx, xid); errors.Is(err, ErrAbsent) {
				absent[page] = true
			} else if err != nil {
				return err
			}
		}
		if committed {
			early = append(early, xid)
		} else {
			late = append(late, xid)
		}
	}
	rest := func() error { return s.bisect(ctx, Range{middle, r.Until}, late) }
	if len(early) == 0 || len(late) == 0 || !s.group.TryGo(rest) {
		if err := rest(); err != nil {
			return err
		}
	}
	return s.bisect(ctx, Range{r.After, middle}, early)
}
