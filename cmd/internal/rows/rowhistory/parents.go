package rowhistory

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// likelyParents is how many transaction IDs before that of a subtransaction are tried first as its parent's.
const likelyParents = 16

// parentSearch finds the records that marked subtransactions as committed in pg_xact: the commits of their parents.
type parentSearch struct {
	*reader
	group  *errgroup.Group
	likely map[pg.LSN]pageapi.Commit // by their ends

	mu    sync.Mutex
	found map[pg.TransactionID]pageapi.Commit
}

// findParents returns the commits of subtransactions that committed in (after, until].
func (r *reader) findParents(ctx context.Context, after, until pg.LSN, xids []pg.TransactionID) (map[pg.TransactionID]pageapi.Commit, error) {
	var guesses []pg.TransactionID
	for _, xid := range xids {
		for i := range pg.TransactionID(likelyParents) {
			if guess := xid - 1 - i; guess >= pg.FirstNormalXID {
				guesses = append(guesses, guess)
			}
		}
	}
	commits, err := r.pages.CommitsOf(ctx, r.at(until), guesses)
	if err != nil {
		return nil, err
	}
	s := &parentSearch{reader: r, likely: map[pg.LSN]pageapi.Commit{}, found: map[pg.TransactionID]pageapi.Commit{}}
	var probes []pg.LSN
	for _, c := range commits {
		s.likely[c.End] = c
		probes = append(probes, c.Start, c.End)
	}
	slices.Sort(probes)
	probes = slices.DeleteFunc(slices.Compact(probes), func(at pg.LSN) bool { return at <= after || at >= until })
	s.group, ctx = errgroup.WithContext(ctx)
	s.group.SetLimit(parallelReads)
	s.group.Go(func() error { return s.bisect(ctx, window{after, until}, probes, xids) })
	return s.found, s.group.Wait()
}

// bisect narrows down the window in which subtransactions committed, at the probes within it for as long as there are any.
func (s *parentSearch) bisect(ctx context.Context, w window, probes []pg.LSN, xids []pg.TransactionID) error {
	if len(xids) == 0 {
		return nil
	}
	c, known := s.likely[w.until]
	if !known && w.until-w.after == 1 {
		m, ok, err := s.past.EndedAt(ctx, w.until)
		if err != nil || !ok {
			return cmp.Or(err, fmt.Errorf("could not find the commit of subtransaction %d at %s", xids[0], w.until))
		}
		c, known = pageapi.Commit{XID: m.XID, Start: m.Start, End: m.End, Time: m.Time}, true
	}
	if known && c.Start <= w.after {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, xid := range xids {
			s.found[xid] = c
		}
		return nil
	}
	middle, early, late := w.after+(w.until-w.after)/2, probes, probes
	if n := len(probes) / 2; len(probes) > 0 {
		middle, early, late = probes[n], probes[:n], probes[n+1:]
	}
	committed, others, err := s.partition(ctx, middle, xids)
	if err != nil {
		return err
	}
	rest := func() error { return s.bisect(ctx, window{middle, w.until}, late, others) }
	if len(committed) == 0 || len(others) == 0 || !s.group.TryGo(rest) {
		if err := rest(); err != nil {
			return err
		}
	}
	return s.bisect(ctx, window{w.after, middle}, early, committed)
}

// partition separates the transactions that have committed at an LSN from the others.
func (s *parentSearch) partition(ctx context.Context, at pg.LSN, xids []pg.TransactionID) (committed, others []pg.TransactionID, err error) {
	const perSegment = pg.XactsPerPage * pg.SLRUPagesPerSegment
	var segment []byte
	for i, xid := range xids {
		if i == 0 || xid/perSegment != xids[i-1]/perSegment {
			if segment, err = s.pages.SLRUSegment(ctx, s.at(at), pg.Xact, xid/perSegment); pageapi.CodeOf(err) == pageapi.NotFound {
				segment = nil // it does not exist yet
			} else if err != nil {
				return nil, nil, err
			}
		}
		offset := int(xid%perSegment/pg.XactsPerPage) * pg.BlockSize
		if offset < len(segment) && heap.StatusOf(segment[offset:][:pg.BlockSize], xid) == heap.Committed {
			committed = append(committed, xid)
		} else {
			others = append(others, xid)
		}
	}
	return committed, others, nil
}
