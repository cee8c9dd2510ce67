package mountserver

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

const (
	passEvery     = 500 * time.Millisecond
	idlePassEvery = 10 * time.Second // while the server writes nothing
	shortestPause = 50 * time.Millisecond
	// evictAgainAfter is the pause after an eviction that has taken all it could, unless the base moves.
	evictAgainAfter = 10 * time.Second
	// lastingAfter is how long a failure or an excess lasts before it is reported.
	lastingAfter = time.Minute
)

// evictor keeps a mount within its limit. Each pass moves the base to the server's last checkpoint, which makes the
// pages evictable that were written before it, and then evicts if the mount is large.
//
// That may not be enough, since little WAL can change many pages, as in a VACUUM. The base then moves on to the server's
// last write. This is not the rule, because the pages that are still dirty in its buffers must be fetched for it.
type evictor struct {
	*server
	budget *budget

	sizes       overlay.Sizes // at the base; nil: not known yet
	freed       int64         // by the current pass
	exhaustedAt time.Time     // when eviction last ran out of pages at this base
	troubledAt  time.Time     // since when every pass has failed or ended above the limit
	pause       time.Duration // until the next pass
}

func (e *evictor) run(ctx context.Context) {
	defer e.reporter.setProblem(nil)
	e.dir.LimitCache(e.budget.share(cacheShare))
	_, _ = e.measure() // the first pass may take long, and reports the error
	for ctx.Err() == nil {
		outcome, err := e.pass(ctx)
		e.budget.passed(outcome)
		if ctx.Err() == nil {
			e.judge(err)
			e.awaitWork(ctx, outcome)
		}
	}
}

// awaitWork returns when the next pass is due.
func (e *evictor) awaitWork(ctx context.Context, last outcome) {
	if last == stalled {
		_ = retry.Sleep(ctx, passEvery)
		return
	}
	_ = retry.Sleep(ctx, shortestPause)
	for began := time.Now(); time.Since(began) < idlePassEvery; {
		select {
		case <-ctx.Done():
			return
		case <-e.budget.pressure:
			return
		case <-time.After(max(e.pause, passEvery)):
		}
		if e.budget.active.Swap(false) {
			return
		}
	}
}

func (e *evictor) pass(ctx context.Context) (outcome, error) {
	e.freed = 0
	moveErr := e.advance(ctx, lastCheckpoint)
	used, err := e.shrink(ctx)
	if err == nil && moveErr == nil && used > e.budget.share(overtakeAbove) {
		e.budget.passed(progressing)
		moveErr = e.advance(ctx, lastWrite)
		used, err = e.shrink(ctx)
	}
	if err != nil {
		return stalled, err
	}
	switch {
	case moveErr != nil:
		return stalled, fmt.Errorf("cannot evict the pages that were written after %s: %w", e.dir.Base().LSN, moveErr)
	case used > e.budget.limit:
		err = fmt.Errorf("it takes %s, although its limit is %s; WAL, temporary files and unlogged tables cannot be evicted: "+
			"reduce them, or create it again with a higher limit", pg.PrettySize(used), pg.PrettySize(e.budget.limit))
	}
	if used > e.budget.share(overtakeAbove) && e.freed == 0 {
		return exhausted, err
	}
	return progressing, err
}

// shrink evicts pages if the mount is large, and returns its size afterwards.
func (e *evictor) shrink(ctx context.Context) (used int64, err error) {
	used, err = e.measure()
	if err != nil || used <= e.budget.share(evictAbove) || time.Since(e.exhaustedAt) < evictAgainAfter {
		return used, err
	}
	if err := e.evict(ctx, used-e.budget.share(evictDownTo)); err != nil {
		return 0, fmt.Errorf("could not evict pages: %w", err)
	}
	return e.measure()
}

// judge reports the error of a pass once the trouble has lasted.
func (e *evictor) judge(err error) {
	switch {
	case err == nil:
		e.troubledAt = time.Time{}
		e.reporter.setProblem(nil)
	case e.troubledAt.IsZero():
		e.troubledAt = time.Now()
		if !errors.Is(err, errNodesBehind) {
			e.Log.Warn("could not keep the mount small; retrying", "error", err)
		}
	case time.Since(e.troubledAt) > lastingAfter:
		e.reporter.setProblem(err)
	}
}

func (e *evictor) measure() (int64, error) {
	began := time.Now()
	written := e.budget.written.Load()
	used, err := e.dir.Used()
	if err != nil {
		return 0, err
	}
	e.pause = pauseAfter(time.Since(began), passEvery)
	e.budget.measured(used, written)
	e.reporter.setUsed(used)
	return used, nil
}

// evict frees so many bytes. If there are too few evictable pages, the cache gives way.
func (e *evictor) evict(ctx context.Context, bytes int64) (err error) {
	if e.sizes == nil {
		if e.sizes, err = e.sizesAt(ctx, positionOf(e.dir.Base())); err != nil {
			return err
		}
	}
	freed, err := e.dir.Evict(ctx, e.sizes, bytes)
	if err != nil {
		return err
	}
	e.freed += freed
	if freed >= bytes {
		e.dir.LimitCache(e.budget.share(cacheShare))
		return nil
	}
	e.exhaustedAt = time.Now()
	e.dir.LimitCache(e.budget.share(leastCacheShare))
	return nil
}

func (e *evictor) sizesAt(ctx context.Context, at pageapi.Position) (overlay.Sizes, error) {
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	sizes := overlay.Sizes{}
	_, err := e.Client.Relations(ctx, at, func(fork pg.RelFork, blocks pg.BlockNumber) error {
		if fork.Fork == pg.MainFork {
			sizes[fork.RelFileLocator] = blocks
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return sizes, nil
}
