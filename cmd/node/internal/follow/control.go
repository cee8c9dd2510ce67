package follow

import (
	"context"
	"sync"

	"everpage/cluster"
)

// This file divides Run into rounds. A round lasts until the target changes materially or a detach pauses it.
// beginRound reads paused and replaces idle under one lock, so a caller of setPaused either prevents an attached round
// or receives its idle channel.
//
// control.mu is a leaf lock.

// control holds the current target, and lets other goroutines restart or pause Follower.Run.
type control struct {
	targetOf func(*cluster.State) (target, error)

	mu      sync.Mutex
	target  target
	index   uint64        // of the cluster state that target is derived from
	using   uint32        // the lineage that is being imported or followed, or was last
	paused  bool          // a detach is in progress
	changed chan struct{} // closed and replaced to end the current round
	idle    chan struct{} // closed once the current round no longer follows a primary
}

// refresh derives the target from a cluster state, and ends the current round if necessary. Callers run
// concurrently, so a state that is older than the last one is ignored.
func (c *control) refresh(s *cluster.State) error {
	next, err := c.targetOf(s)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.Index < c.index {
		return nil
	}
	if c.target.needsRestart(next, c.using) {
		c.restartLocked()
	}
	c.target, c.index = next, s.Index
	return nil
}

// view returns the current target.
func (c *control) view() target {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.target
}

// use records the lineage that is imported or followed from now on.
func (c *control) use(branch uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.using = branch
}

// inUse returns the lineage that is being imported or followed, or was last.
func (c *control) inUse() uint32 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.using
}

// restartLocked ends the current round. The caller holds mu.
func (c *control) restartLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// roundKind is what Run does until the target changes.
type roundKind int

const (
	roundAttached roundKind = iota // follow the primary
	roundDetached                  // maintain the WAL that was received earlier
	roundPaused                    // receive and ingest nothing, while a detach flushes the page store
)

// beginRound starts a round, which lasts until changed is closed. The caller closes idle.
func (c *control) beginRound() (_ roundKind, changed <-chan struct{}, idle chan<- struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = make(chan struct{})
	switch {
	case c.paused:
		return roundPaused, c.changed, c.idle
	case !c.target.hasPrimary():
		c.using = c.target.Branch // otherwise every change of the cluster state would end the round
		return roundDetached, c.changed, c.idle
	}
	return roundAttached, c.changed, c.idle
}

// setPaused ends the current round and returns its idle channel.
func (c *control) setPaused(paused bool) <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.paused = paused
	c.restartLocked()
	return c.idle
}

// currentRound returns the channels of the current round.
func (c *control) currentRound() (changed, idle <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.changed, c.idle
}

// untilChanged runs fn with a context that is canceled when changed is closed.
func untilChanged(ctx context.Context, changed <-chan struct{}, fn func(context.Context)) {
	ctx, cancel := context.WithCancel(ctx)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	watching.Go(func() {
		select {
		case <-changed:
			cancel()
		case <-ctx.Done():
		}
	})
	fn(ctx)
}
