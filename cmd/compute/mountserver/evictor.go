package mountserver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"everpage/cluster/mountmode"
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
	// strandedAfter allows for nodes that are starting, and refuse what they will soon serve.
	strandedAfter = refusalAttempts * refusalPause
	// lastingAfter is how long a failure or an excess lasts before it is reported.
	lastingAfter = time.Minute

	// unreadableShare is the share of the limit from which on it matters that eviction skips pages.
	unreadableShare = 10
	// reserveShare fits into the part of the limit that is left above fullAbove.
	reserveShare = 5
	maxReserve   = 64 << 20
)

// evictor keeps a mount within its limit, in passes that move the base and evict pages. It does what decide.go says.
type evictor struct {
	*server

	sizes       overlay.Sizes // at the base; nil: not known yet
	unstored    unstoredGoal
	unevictable int64      // as in situation
	ranOut      exhaustion // zero after a move of the base
	cededAt     pg.LSN     // see cedeIfStuck

	failing  streak // passes that have failed
	troubled streak // passes that have failed, or ended above the limit
	refused  streak // passes whose move was refused for good
}

// exhaustion records when the cold pages ran out, and the bytes that were in use then.
type exhaustion struct {
	at   time.Time
	used int64
}

// streak measures for how long a condition has held without a break.
type streak struct{ since time.Time }

// note records whether the condition holds now, and returns the length of the streak.
func (s *streak) note(holds bool) time.Duration {
	switch {
	case !holds:
		s.since = time.Time{}
	case s.since.IsZero():
		s.since = time.Now()
	default:
		return time.Since(s.since)
	}
	return 0
}

func (e *evictor) run(ctx context.Context) {
	defer e.reporter.setProblem(nil)
	for ctx.Err() == nil {
		reserveErr := e.keepReserve()
		outcome, err := e.pass(ctx)
		e.cedeIfStuck(outcome, err)
		err = cmp.Or(err, reserveErr)
		e.budget.passed(outcome)
		e.reporter.setDelay(e.delayOf(outcome, err))
		if ctx.Err() == nil {
			e.judge(err)
			e.awaitWork(ctx, outcome)
		}
	}
}

// keepReserve holds disk space with which eviction can begin on a full disk. The server of a branch needs none, since it is
// created anew at each start.
func (e *evictor) keepReserve() error {
	if pageapi.MountRole(e.Origin.Registration.Role) == pageapi.MountBranch {
		return nil
	}
	bytes := min(e.budget.limit.Load()/100*reserveShare, maxReserve)
	if e.cededAt == e.dir.Base().LSN {
		bytes /= 2
	}
	if err := e.dir.Reserve(bytes); err != nil {
		return fmt.Errorf("could not reserve disk space for eviction: %w", err)
	}
	return nil
}

// cedeIfStuck is given the result of a pass. If only the server can free space or send the nodes its WAL, but has stopped, it
// gets half of the reserve to start with, until the base moves again.
func (e *evictor) cedeIfStuck(result outcome, err error) {
	needsServer := result == exhausted || errors.Is(err, errNodesBehind)
	if needsServer && !e.has("postmaster.pid") {
		e.cededAt = e.dir.Base().LSN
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

// pass takes steps until none is left. Its error is a failure, or says why the mount is too large.
func (e *evictor) pass(ctx context.Context) (outcome, error) {
	s := situation{usedBefore: e.budget.used()}
	newest := e.dir.NewestPage()
	e.unevictable = min(e.unevictable, s.usedBefore)
	var moveErr, sweepErr error
	for {
		e.measure(&s, newest)
		s.last = s.nextStep()
		switch s.last {
		case moveToCheckpoint, moveToLastWrite, movePastCopy:
			moveErr = e.move(ctx, s.last)
			s.move = s.last
			s.moveFailed = moveErr != nil
			s.reachedEnd = s.reachedEnd || s.last == moveToLastWrite
		case evictCold:
			sweepErr = e.evictCold(ctx, &s)
		case evictHot:
			sweepErr = e.evict(ctx, &s.progress, e.dir.Evict, s.remaining()-tightAbove*s.percent)
		case shrinkCache:
			e.budget.cache.reserved.Store(leastCacheShare)
			e.budget.cache.fit()
		case endPass:
			return e.conclude(s, moveErr, sweepErr)
		}
	}
}

// measure brings a situation up to date. newest is the highest LSN that a page had when the pass began.
func (e *evictor) measure(s *situation, newest pg.LSN) {
	s.primary = e.budget.primary.Load()
	s.covered = e.dir.Base().LSN >= newest
	s.percent = e.budget.share(1)
	s.used = e.budget.used()
	s.unevictable = e.unevictable
	s.sinceRanOut = time.Since(e.ranOut.at)
	s.usedThen = e.ranOut.used
}

// move takes one of the steps that move the base.
func (e *evictor) move(ctx context.Context, to step) error {
	goals := map[step]goalFinder{moveToCheckpoint: lastCheckpoint, moveToLastWrite: lastWrite, movePastCopy: e.copyInProgress}
	err := e.advance(ctx, goals[to])
	if !e.budget.above(coolDownTo) {
		e.budget.cache.reserved.Store(cacheShare)
	}
	if err != nil {
		return fmt.Errorf("cannot evict the pages that were written after %s: %w", e.dir.Base().LSN, err)
	}
	return nil
}

// conclude returns the result of a pass, and tells the budget whether eviction works.
func (e *evictor) conclude(s situation, moveErr, sweepErr error) (outcome, error) {
	s.stuck = e.isStranded(moveErr)
	result := s.outcome()
	if e.failing.note(result == stalled || result == stranded) >= longestPageDelay {
		e.budget.tolerate((*occupancy).suspend)
	}
	switch result {
	case stranded:
		return result, e.strandedError(moveErr)
	case stalled:
		return result, cmp.Or(sweepErr, moveErr)
	}
	e.unevictable = s.unevictableAfter()
	if s.covered || s.freed > 0 {
		e.budget.tolerate(func(o *occupancy) { o.resume(e.unevictable) })
	}
	return result, e.checkLimit()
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
	case errors.Is(err, errRemovalPending):
		return pageapi.BehindUnevictable
	case result == stalled, e.budget.occupancy().suspended:
		return pageapi.BehindNodes
	case e.unevictable > e.budget.share(tightAbove):
		return pageapi.BehindUnevictable
	}
	return pageapi.BehindWrites
}

// isStranded is given the error of each pass's move, and reports whether the base can never move again: the server has
// diverged, or the nodes no longer have the history since the base.
func (e *evictor) isStranded(err error) bool {
	forGood := errors.Is(err, errDiverged) || pageapi.CodeOf(err) == pageapi.OutOfWindow
	return e.refused.note(forGood) >= strandedAfter
}

// checkLimit fails if the server takes space that the limit should have prevented.
func (e *evictor) checkLimit() error {
	used, limit := e.dir.Allocated(), e.budget.limit.Load()
	unreadable, first := e.dir.Unreadable()
	if unreadable > e.budget.share(unreadableShare) && e.budget.above(evictAbove) {
		return fmt.Errorf("%s of pages cannot be evicted, because the nodes cannot read them, such as %w; "+
			`follow the advice of "everpage doctor" on damaged pages, or %s`, pg.PrettySize(unreadable), first, e.raiseLimit())
	}
	if used > limit {
		largest := e.reporter.space().Largest()
		return fmt.Errorf("it takes %s, although its limit is %s; %s: %s; or %s",
			pg.PrettySize(used), pg.PrettySize(limit), largest, largest.Remedy, e.raiseLimit())
	}
	others, err := e.dir.OtherTablespaces()
	if err != nil || len(others) == 0 {
		return err
	}
	return fmt.Errorf("the pages of the tablespace in %q cannot be evicted: create the server again to include them", others[0])
}

// raiseLimit says how to do that.
func (e *evictor) raiseLimit() string {
	if e.dir.Mode() == mountmode.Disposable {
		return `restart "everpage primary" with a higher --disk`
	}
	if e.Restore {
		return fmt.Sprintf(`run "everpage restore %s --remount --disk SIZE"`, hint.Quote(e.Mountpoint))
	}
	return "create it again with a higher limit"
}

// judge reports the error of a pass once the trouble has lasted.
func (e *evictor) judge(err error) {
	lasted := e.troubled.note(err != nil)
	switch {
	case err == nil, lasted > lastingAfter, e.budget.outcome() == stranded:
		e.reporter.setProblem(err)
	case lasted == 0 && !errors.Is(err, errNodesBehind) && !errors.Is(err, errRemovalPending): // those usually pass at once
		e.Log.Warn("could not keep the mount small; retrying", "error", err)
	}
}

// evictCold lets hot pages age first if the mount is tight.
func (e *evictor) evictCold(ctx context.Context, s *situation) error {
	if s.above(tightAbove) {
		if err := e.dir.Cool(s.used - coolDownTo*s.percent); err != nil {
			s.sweep = sweepFailed
			return err
		}
	}
	err := e.evict(ctx, &s.progress, e.dir.EvictCold, s.used-evictDownTo*s.percent)
	if s.sweep == ranOut {
		e.ranOut = exhaustion{time.Now(), e.budget.used()}
	}
	return err
}

// sweeper is overlay.Dir.Evict or overlay.Dir.EvictCold.
type sweeper func(ctx context.Context, sizes overlay.Sizes, bytes int64) (freed int64, err error)

// evict tries to free so many bytes, and records the result.
func (e *evictor) evict(ctx context.Context, p *progress, sweep sweeper, bytes int64) (err error) {
	p.sweep = sweepFailed
	if e.sizes == nil {
		e.sizes, err = e.sizesAt(ctx, positionOf(e.dir.Base()))
		if err != nil {
			return fmt.Errorf("could not evict pages: %w", err)
		}
	}
	freed, err := sweep(ctx, e.sizes, bytes)
	p.freed += freed
	if err != nil {
		return fmt.Errorf("could not evict pages: %w", err)
	}
	p.sweep = freedEnough
	if freed < bytes {
		p.sweep = ranOut
	}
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
