// Package retention enforces the retention policy. It computes how far the horizon of each lineage may advance, and
// garbage-collects the versions below the committed horizon.
package retention

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cmd/node/internal/clocks"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// Options say what a node's part in retention works with.
type Options struct {
	Cluster *cluster.Cluster
	Store   *chunk.Store
	Journal *clocks.Journal
	Peers   *peer.Peers
	Objects store.Store // history stays until the object store has it; nil: there is none

	ReadOnly    bool          // the node uploads nothing, so its horizons are expected to stand still
	BackupEvery time.Duration // for which the backup may hold a horizon
	DeadAfter   time.Duration // after which a node that is gone holds no history any more
	Grace       time.Duration // between announcing that history is about to begin later and it doing so
	Rate        int64         // bytes a second that collecting reads at most in the background
	Log         *slog.Logger
	Duties      *duty.Board
}

// Retention is a node's part in it.
type Retention struct {
	opt   Options
	store *chunk.Store

	one    retry.Mutex // a pass at a time
	taking sync.Mutex  // a change of horizon and pins at a time

	warnOfClock sync.Once
	importSeen  atomic.Pointer[time.Time] // see importIsNew

	mu   sync.Mutex
	last Status    // of collecting
	fail time.Time // when a pass failed last
}

// New collects nothing until it runs.
func New(opt Options) *Retention {
	return &Retention{opt: opt, store: opt.Store}
}

// Status is how collecting what lies below the horizon goes.
type Status struct {
	Running   bool
	Branch    uint32 // of the pass that runs, or ran last
	Horizon   pg.LSN // that it collects up to
	Seen      uint64 // bytes of versions, by it
	Gone      uint64
	Passes    uint64 // since the start
	TotalGone uint64
	Err       string // of the last pass
}

const (
	collectEvery = time.Second
	collectRetry = time.Minute
	// A pass reads all versions of a branch. It is worth that when so much WAL went below the horizon since the last one: a part of what the store takes.
	collectWorth = 8 // the store's bytes by this
	collectLeast = 4 << 20
)

// The subjects of duty.Collect, each followed by a branch number.
const (
	horizonSubject = "advancing the horizon of lineage "
	passSubject    = "removing old versions of lineage "
)

// Run takes over the horizons that the cluster agrees on, and collects what lies below them in the background.
func (r *Retention) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		return r.eachHorizon(ctx, func(s *cluster.State, branch uint32) {
			r.opt.Duties.Report(duty.Collect, fmt.Sprint(horizonSubject, branch), r.take(s, branch))
		})
	})
	g.Go(func() error {
		return r.eachHorizon(ctx, func(_ *cluster.State, branch uint32) {
			if r.worthPass(branch) {
				_, _ = r.pass(ctx, branch, chunk.CollectOptions{BytesPerSecond: r.opt.Rate, Resume: true}) // it reports its outcome
			}
		})
	})
	g.Go(func() error { return r.publishRetained(ctx) })
	g.Go(func() error { return r.prune(ctx) })
	g.Go(func() error { return r.forgetDropped(ctx) })
	g.Go(func() error { return r.watchStalls(ctx) })
	return g.Wait()
}

// eachHorizon calls fn for each branch that has a horizon, whenever the cluster's state changes and from time to time, until ctx ends.
func (r *Retention) eachHorizon(ctx context.Context, fn func(s *cluster.State, branch uint32)) error {
	tick := retry.NewTicker(collectEvery)
	defer tick.Stop()
	for {
		s, changed := r.opt.Cluster.Watch()
		current := map[string]bool{}
		for _, h := range s.Horizons {
			fn(s, h.Branch)
			current[fmt.Sprint(horizonSubject, h.Branch)], current[fmt.Sprint(passSubject, h.Branch)] = true, true
		}
		r.opt.Duties.Retain(duty.Collect, func(subject string) bool { return current[subject] })
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-tick.C:
		}
	}
}

// take makes the store begin where the cluster agreed that a branch's history does, as soon as all up to there is durable here. It pins what is leased below.
func (r *Retention) take(s *cluster.State, branch uint32) error {
	r.taking.Lock()
	defer r.taking.Unlock()
	to := s.Horizon(branch).Applied
	p, ok := r.store.Progress(branch)
	d, durable := r.store.Durable(branch)
	if !ok || !durable || p.Consistent == 0 {
		return nil
	}
	if to < p.Horizon { // the state is older than the store, so it may lack leases that still last
		return nil
	}
	// What forked off needs each page's newest version before the fork: it must be here, and must not be read before it any more.
	for _, b := range s.Branches {
		if b.Parent == branch && b.Fork < to {
			if child, here := r.store.Progress(b.Number); !here || (child.Horizon <= b.Fork && !s.Horizon(b.Number).Expired) {
				to = b.Fork
			}
		}
	}
	if to <= max(p.Horizon, p.Consistent) || to > d.Resume {
		to = p.Horizon
	}
	pins := slices.DeleteFunc(s.Pins(branch), func(at pg.LSN) bool { return at >= to || !p.Retains(at) })
	if to > d.Resume || (to == p.Horizon && slices.Equal(pins, p.Pins)) {
		return nil
	}
	return r.store.SetHorizon(branch, to, pins)
}

// worthPass tells whether enough may go for all versions to be read.
func (r *Retention) worthPass(branch uint32) bool {
	p, ok := r.store.Progress(branch)
	if !ok || p.Horizon == 0 {
		return false
	}
	r.mu.Lock()
	fail := r.fail
	r.mu.Unlock()
	if !fail.IsZero() && time.Since(fail) < collectRetry {
		return false
	}
	done := r.store.LastPass(branch)
	if !done.Finished {
		return true
	}
	if slices.ContainsFunc(done.Pins, func(at pg.LSN) bool { return !p.Retains(at) }) {
		return true // a lease has ended
	}
	return p.Horizon > done.Horizon && uint64(p.Horizon-done.Horizon) >= max(collectLeast, r.store.Stats().DiskBytes/collectWorth)
}

// pass collects a branch once.
func (r *Retention) pass(ctx context.Context, branch uint32, opt chunk.CollectOptions) (chunk.Collected, error) {
	if err := r.one.LockContext(ctx); err != nil {
		return chunk.Collected{}, err
	}
	defer r.one.Unlock()
	p, ok := r.store.Progress(branch)
	if !ok || p.Horizon == 0 {
		return chunk.Collected{}, nil
	}
	r.mu.Lock()
	r.last.Running, r.last.Branch, r.last.Horizon, r.last.Seen, r.last.Gone = true, branch, p.Horizon, 0, 0
	r.mu.Unlock()
	began := time.Now()
	if !p.Unsharded {
		opt.Backup = func(ctx context.Context) chunk.Served { return r.served(ctx, branch) }
	}
	opt.Note = func(now chunk.Collected) {
		r.mu.Lock()
		defer r.mu.Unlock()
		r.last.Seen, r.last.Gone = now.Bytes, now.GoneBytes
	}
	got, err := r.store.Collect(ctx, branch, opt)
	if err == nil && got.Rewritten > 0 && r.store.Prunable(branch) {
		err = r.store.Reclaim(ctx) // no new writes will cause a compaction of these keys
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.last.Running, r.last.Seen, r.last.Gone, r.last.Err = false, got.Bytes, got.GoneBytes, ""
	r.last.TotalGone += got.GoneBytes
	if ctx.Err() == nil {
		r.opt.Duties.Report(duty.Collect, fmt.Sprint(passSubject, branch), err)
	}
	switch {
	case errors.Is(err, chunk.ErrClosed), ctx.Err() != nil:
	case err != nil:
		r.fail = time.Now()
		r.last.Err = fmt.Sprintf("lineage %d up to %s: %v", branch, p.Horizon, err)
	default:
		r.last.Passes++
		r.opt.Log.Debug("garbage-collected versions below the horizon", "branch", branch, "horizon", p.Horizon, "bytes", got.Bytes, "gone", got.GoneBytes, "in", time.Since(began))
	}
	return got, err
}

// Status is how collecting goes.
func (r *Retention) Status() Status {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.last
}

// hurried is how much faster than in the background versions are collected that somebody waits for.
const hurried = 4

// Collect collects all of a branch now. It resumes no pass, since an earlier one may have had an older horizon.
func (r *Retention) Collect(ctx context.Context, branch uint32) (chunk.Collected, error) {
	if err := r.take(r.opt.Cluster.State(), branch); err != nil {
		return chunk.Collected{}, err
	}
	return r.pass(ctx, branch, chunk.CollectOptions{BytesPerSecond: hurried * r.opt.Rate})
}
