package mountserver

import (
	"cmp"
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
	// strandedAfter allows for nodes that are starting, and refuse what they will soon serve.
	strandedAfter = refusalAttempts * refusalPause
	// lastingAfter is how long a failure or an excess lasts before it is reported.
	lastingAfter = time.Minute
)

// evictor keeps a mount within its limit. Each pass moves the base to the server's last checkpoint, which makes the
// pages evictable that were written before it, and then evicts if the mount is large.
//
// That may not be enough, since little WAL can change many pages, as in a VACUUM. The base then moves on to the server's
// last write. This is not the rule, because the pages that are still dirty in its buffers must be fetched for it. If even
// that frees nothing, the server may be in the middle of copying a database, and the base moves past that record.
type evictor struct {
	*server
	budget *budget

	sizes             overlay.Sizes // at the base; nil: not known yet
	freed             int64         // by the current pass
	exhaustedAt       time.Time     // when eviction last ran out of pages at this base
	usedWhenExhausted int64         // at that time
	troubledAt        time.Time     // since when every pass has failed or ended above the limit
	refusedAt         time.Time     // since when every move has been refused for good
	recountAt         time.Time     // when all files are measured next
}

func (e *evictor) run(ctx context.Context) {
	defer e.reporter.setProblem(nil)
	e.dir.LimitCache(e.budget.share(cacheShare))
	e.reporter.setUsed(e.budget.used()) // the first pass may take long
	for ctx.Err() == nil {
		outcome, err := e.pass(ctx)
		e.budget.passed(outcome)
		e.reporter.setUsed(e.budget.used())
		if ctx.Err() == nil {
			e.judge(err)
			e.awaitWork(ctx, outcome)
		}
	}
}

// awaitWork returns when the next pass is due.
func (e *evictor) awaitWork(ctx context.Context, last outcome) {
	if last == stalled || last == stranded {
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
		case <-time.After(passEvery):
		}
		if e.budget.active.Swap(false) {
			return
		}
	}
}

func (e *evictor) pass(ctx context.Context) (outcome, error) {
	e.freed = 0
	if err := e.recount(); err != nil {
		return stalled, err
	}
	moveErr := e.advance(ctx, lastCheckpoint)
	err := e.shrink(ctx)
	if err == nil && moveErr == nil && e.budget.above(tightAbove) {
		moveErr = e.advance(ctx, lastWrite)
		err = e.shrink(ctx)
	}
	if err == nil && moveErr == nil && e.budget.above(tightAbove) && e.freed == 0 {
		moveErr = e.advance(ctx, e.copyInProgress)
		err = e.shrink(ctx)
	}
	if moveErr != nil {
		moveErr = fmt.Errorf("cannot evict the pages that were written after %s: %w", e.dir.Base().LSN, moveErr)
	}
	switch {
	case e.isStranded(moveErr) && e.freed == 0:
		return stranded, fmt.Errorf("%w; the server stops when it reaches its limit: create it again", moveErr)
	case err != nil || moveErr != nil:
		return stalled, cmp.Or(err, moveErr)
	case e.budget.above(evictAbove) && e.freed == 0:
		return exhausted, e.checkLimit()
	}
	return progressing, e.checkLimit()
}

// isStranded is given the error of each pass's move, and reports whether the base can never move again: the server has
// diverged, or the nodes no longer have the history since the base.
func (e *evictor) isStranded(err error) bool {
	if !errors.Is(err, errDiverged) && pageapi.CodeOf(err) != pageapi.OutOfWindow {
		e.refusedAt = time.Time{}
		return false
	}
	if e.refusedAt.IsZero() {
		e.refusedAt = time.Now()
	}
	return time.Since(e.refusedAt) >= strandedAfter
}

// checkLimit fails if the server takes space that the limit should have prevented.
func (e *evictor) checkLimit() error {
	if used := e.budget.used(); used > e.budget.limit {
		return fmt.Errorf("it takes %s, although its limit is %s; WAL, temporary files and unlogged tables cannot be evicted: "+
			"reduce them, or create it again with a higher limit", pg.PrettySize(used), pg.PrettySize(e.budget.limit))
	}
	others, err := e.dir.OtherTablespaces()
	if err != nil || len(others) == 0 {
		return err
	}
	return fmt.Errorf("the pages of the tablespace in %q cannot be evicted: create the server again to include them", others[0])
}

// shrink evicts pages if the mount is large.
func (e *evictor) shrink(ctx context.Context) error {
	if !e.budget.above(evictAbove) {
		return nil
	}
	// Without a move of the base, only pages that were written since the last attempt can have become evictable.
	grown := e.budget.used() > e.usedWhenExhausted+e.budget.share(moveShare)
	if !grown && time.Since(e.exhaustedAt) < evictAgainAfter {
		return nil
	}
	if err := e.evict(ctx, e.budget.used()-e.budget.share(evictDownTo)); err != nil {
		return fmt.Errorf("could not evict pages: %w", err)
	}
	return nil
}

// judge reports the error of a pass once the trouble has lasted.
func (e *evictor) judge(err error) {
	switch {
	case err == nil:
		e.troubledAt = time.Time{}
		e.reporter.setProblem(nil)
	case e.budget.refuses():
		e.reporter.setProblem(err)
	case e.troubledAt.IsZero():
		e.troubledAt = time.Now()
		if !errors.Is(err, errNodesBehind) {
			e.Log.Warn("could not keep the mount small; retrying", "error", err)
		}
	case time.Since(e.troubledAt) > lastingAfter:
		e.reporter.setProblem(err)
	}
}

// recount corrects the overlay's count of its space now and then. That takes at most a thousandth of the time.
func (e *evictor) recount() error {
	began := time.Now()
	if began.Before(e.recountAt) {
		return nil
	}
	if _, err := e.dir.Used(); err != nil {
		return err
	}
	e.recountAt = began.Add(max(idlePassEvery, 1000*time.Since(began)))
	return nil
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
	e.usedWhenExhausted = e.budget.used()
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
