package mountserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"everpage/cmd/internal/hint"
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

	sizes             overlay.Sizes // at the base; nil: not known yet
	freed             int64         // by the current pass
	ranOut            bool          // the current pass has found too few cold pages
	unevictable       int64         // what remained when the base last covered all written pages
	unstored          goal          // of a move that the object store did not have in time
	exhaustedAt       time.Time     // when eviction last ran out of pages at this base
	usedWhenExhausted int64         // at that time
	failingAt         time.Time     // since when every pass has failed
	troubledAt        time.Time     // since when every pass has failed or ended above the limit
	refusedAt         time.Time     // since when every move has been refused for good
}

func (e *evictor) run(ctx context.Context) {
	defer e.reporter.setProblem(nil)
	for ctx.Err() == nil {
		outcome, err := e.pass(ctx)
		e.budget.passed(outcome)
		e.reporter.setDelay(e.delayOf(outcome, err))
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
	e.freed, e.ranOut = 0, false
	used, newest := e.budget.used(), e.dir.NewestPage()
	e.unevictable = min(e.unevictable, used)
	moveErr, err := e.moveAndShrink(ctx)
	covered := e.dir.Base().LSN >= newest
	blocked := !e.budget.primary.Load() && e.freed == 0 && e.budget.above(fullAbove) // a primary exceeds its limit instead
	if err == nil && e.ranOut && (covered || blocked) {
		err = e.evictHot(ctx, min(used-e.freed, e.budget.used()))
	}
	if moveErr != nil {
		moveErr = fmt.Errorf("cannot evict the pages that were written after %s: %w", e.dir.Base().LSN, moveErr)
	}
	isStranded := e.isStranded(moveErr)
	if err != nil || moveErr != nil {
		e.noteFailure()
		if isStranded && e.freed == 0 {
			return stranded, e.strandedError(moveErr)
		}
		return stalled, cmp.Or(err, moveErr)
	}

	e.failingAt = time.Time{}
	if covered {
		e.unevictable = min(used-e.freed, e.budget.used())
	}
	if covered || e.freed > 0 {
		e.budget.throttle.resume(e.unevictable)
	}
	if e.budget.above(evictAbove) && e.freed == 0 {
		return exhausted, e.checkLimit()
	}
	return progressing, e.checkLimit()
}

// moveAndShrink moves the base as far as is necessary, and evicts cold pages after each move, even one that has failed.
func (e *evictor) moveAndShrink(ctx context.Context) (moveErr, err error) {
	moveErr = e.advance(ctx, lastCheckpoint)
	err = e.shrink(ctx)
	if err == nil && moveErr == nil && e.needsLastWrite() {
		moveErr = e.advance(ctx, lastWrite)
		err = e.shrink(ctx)
	}
	if err == nil && moveErr == nil && e.budget.above(tightAbove) && e.freed == 0 {
		moveErr = e.advance(ctx, e.copyInProgress)
		err = e.shrink(ctx)
	}
	return moveErr, err
}

// needsLastWrite reports whether the base should pass the last checkpoint. For a primary, each move writes to the object
// store, so it must be able to free something.
func (e *evictor) needsLastWrite() bool {
	if e.budget.primary.Load() && e.budget.used() < e.unevictable+e.budget.share(moveShare) {
		return false
	}
	return e.budget.above(tightAbove)
}

// noteFailure lets a primary write freely once passes have failed for some time.
func (e *evictor) noteFailure() {
	if e.failingAt.IsZero() {
		e.failingAt = time.Now()
	}
	if time.Since(e.failingAt) >= longestPageDelay {
		e.budget.throttle.suspend()
	}
}

func (e *evictor) strandedError(cause error) error {
	if e.budget.primary.Load() {
		return cause
	}
	return fmt.Errorf("%w; the server stops when it reaches its limit: create it again", cause)
}

// delayOf returns what has kept a pass from making the mount small, in case that it is large.
func (e *evictor) delayOf(result outcome, err error) pageapi.EvictionDelay {
	switch {
	case result == stranded:
		return pageapi.BehindHistory
	case errors.Is(err, errStoreBehind):
		return pageapi.BehindStore
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT), errors.Is(err, syscall.EROFS):
		return pageapi.BehindDisk
	case result == stalled, e.budget.throttle.isSuspended():
		return pageapi.BehindNodes
	case e.unevictable > e.budget.share(tightAbove):
		return pageapi.BehindUnevictable
	}
	return pageapi.BehindWrites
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
	if used, limit := e.dir.Allocated(), e.budget.limit.Load(); used > limit {
		remedy := "create it again with a higher limit"
		if e.Restore {
			remedy = fmt.Sprintf(`run "everpage restore %s --remount --disk SIZE"`, hint.Quote(e.Mountpoint))
		}
		return fmt.Errorf("it takes %s, although its limit is %s; WAL, temporary files and unlogged tables cannot be evicted: reduce them, or %s",
			pg.PrettySize(used), pg.PrettySize(limit), remedy)
	}
	others, err := e.dir.OtherTablespaces()
	if err != nil || len(others) == 0 {
		return err
	}
	return fmt.Errorf("the pages of the tablespace in %q cannot be evicted: create the server again to include them", others[0])
}

// shrink evicts cold pages if the mount is large.
func (e *evictor) shrink(ctx context.Context) error {
	if !e.budget.above(coolDownTo) {
		e.budget.cache.reserved.Store(cacheShare)
	}
	if !e.budget.above(evictAbove) {
		return nil
	}
	// Without a move of the base, only pages that were written since the last attempt can have become evictable.
	grown := e.budget.used() > e.usedWhenExhausted+e.budget.share(moveShare)
	if !grown && time.Since(e.exhaustedAt) < evictAgainAfter {
		return nil
	}
	if e.budget.above(tightAbove) {
		if err := e.dir.Cool(e.budget.used() - e.budget.share(coolDownTo)); err != nil {
			return err
		}
	}
	enough, err := e.evict(ctx, e.dir.EvictCold, e.budget.used()-e.budget.share(evictDownTo))
	if err != nil || enough {
		return err
	}
	e.ranOut = true
	e.exhaustedAt = time.Now()
	e.usedWhenExhausted = e.budget.used()
	return nil
}

// evictHot gives up the working set if too many bytes remain without the cold pages: first local pages, then cached ones.
func (e *evictor) evictHot(ctx context.Context, remaining int64) error {
	if remaining <= e.budget.share(behindAbove) {
		return nil
	}
	enough, err := e.evict(ctx, e.dir.Evict, remaining-e.budget.share(tightAbove))
	if err == nil && !enough {
		e.budget.cache.reserved.Store(leastCacheShare)
		e.budget.cache.fit()
	}
	return err
}

// judge reports the error of a pass once the trouble has lasted.
func (e *evictor) judge(err error) {
	switch {
	case err == nil:
		e.troubledAt = time.Time{}
		e.reporter.setProblem(nil)
	case e.budget.refuses(), e.budget.outcome() == stranded:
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

// sweeper is overlay.Dir.Evict or overlay.Dir.EvictCold.
type sweeper func(ctx context.Context, sizes overlay.Sizes, bytes int64) (freed int64, err error)

// evict tries to free so many bytes.
func (e *evictor) evict(ctx context.Context, sweep sweeper, bytes int64) (enough bool, err error) {
	if e.sizes == nil {
		if e.sizes, err = e.sizesAt(ctx, positionOf(e.dir.Base())); err != nil {
			return false, fmt.Errorf("could not evict pages: %w", err)
		}
	}
	freed, err := sweep(ctx, e.sizes, max(bytes, 0))
	if err != nil {
		return false, fmt.Errorf("could not evict pages: %w", err)
	}
	e.freed += freed
	return freed >= bytes, nil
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
