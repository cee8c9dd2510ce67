package archive

import (
	"cmp"
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/wal/pg"
)

// This file uploads whole segments. They are stored in order, so that a crash leaves no gap, and the following ones are
// compressed meanwhile.

const (
	// advanceEvery is how often Options.Advance is called while the archive catches up. Each call costs the primary an
	// fsync.
	advanceEvery = time.Second
	// Within these bounds, one more segment is under way than there are helpers.
	minInFlight = 2
	maxInFlight = 6
)

// stored is closed once a segment is in the object store and recorded in the Status.
type stored chan struct{}

func (s stored) wait(ctx context.Context) error {
	select {
	case <-s:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// uploadSegments uploads the whole segments up to an LSN.
func (a *Archiver) uploadSegments(ctx context.Context, spool Spool, to pg.LSN) error {
	id, size := a.opt.ID, pg.LSN(a.opt.ID.SegmentSize)
	g, running := errgroup.WithContext(ctx)
	g.SetLimit(min(max(minInFlight, len(distinct(a.helpers()))+1), maxInFlight))
	advanced := time.Now()
	last := make(stored)
	close(last)
	for start := id.SegmentSize.Floor(a.Status().End); start < to && running.Err() == nil; start += size {
		previous := last
		done := make(stored)
		last = done
		g.Go(func() error {
			delay, err := a.uploadSegment(running, spool, start, previous)
			if err != nil {
				return err
			}
			defer close(done)
			a.helperDelays += delay
			if start+size == to { // the WAL after the last segment may have waited for all of them
				delay = a.helperDelays
			}
			a.helperDelay.Store(int64(delay))
			if start+size < to && time.Since(advanced) < advanceEvery {
				a.update(func(s *Status) { s.End, s.Moved = start+size, time.Now() })
				return nil
			}
			advanced = time.Now()
			return a.moved(ctx, start+size)
		})
	}
	return cmp.Or(g.Wait(), context.Cause(ctx))
}

// uploadSegment stores one segment after the previous one, through a helper if it can. It returns how long it has waited
// for that helper.
func (a *Archiver) uploadSegment(ctx context.Context, spool Spool, start pg.LSN, previous stored) (delay time.Duration, err error) {
	helper, delegated := a.helperFor(start)
	if delegated {
		delay, err = a.delegate(ctx, helper, start, previous)
	}
	if ctx.Err() != nil {
		return delay, context.Cause(ctx)
	}
	if !delegated || err != nil {
		end := start + pg.LSN(a.opt.ID.SegmentSize)
		err = assemble(a.opt.Dir, a.opt.ID, a.opt.History.Timeline, spool.DurableWAL(), start, end, func(h head, body store.Body) error {
			if err := previous.wait(ctx); err != nil {
				return err
			}
			return a.putObject(ctx, h, body)
		})
	}
	return delay, err
}
