package follow

import (
	"context"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"everpage/cluster/syncrep"
)

// This file decides when a node takes WAL in batches: under a lasting load, while neither a read nor a commit waits for it.

const (
	// shortBatch is the longest batch on a node that others depend on: one with a slot, or the leader, which archives.
	shortBatch = 50 * time.Millisecond
	// longBatch is divided among the other nodes of a chain. With the batch of its root, it delays WAL by 0.2 s.
	longBatch = 200*time.Millisecond - shortBatch
	// unbatchedBurst is the number of commits in quick succession that are still taken one by one.
	unbatchedBurst = 200
)

// pacer limits how often a node takes WAL. Each time costs a message, an fsync and a commit of the page store, however
// little WAL there is. Occasional commits are not delayed, and none is while reads need new WAL.
type pacer struct {
	batch    time.Duration
	limit    *rate.Limiter
	demanded func() <-chan struct{} // see chunk.Store.Demanded
}

func newPacer(batch time.Duration, demanded func() <-chan struct{}) pacer {
	// The limit is half the rate of batches, so that a lasting load uses up all tokens.
	return pacer{batch, rate.NewLimiter(rate.Every(2*batch), unbatchedBurst), demanded}
}

// Allow reports whether the node may take more WAL at once. Otherwise it should call Wait first.
func (p pacer) Allow() bool {
	select {
	case <-p.demanded():
		return true
	default:
		return p.limit.Allow()
	}
}

// Wait returns when the next batch is due, a read needs it, or ctx ends.
func (p pacer) Wait(ctx context.Context) {
	select {
	case <-ctx.Done():
	case <-p.demanded():
	case <-time.After(p.batch):
		p.limit.Allow() // a token that was earned meanwhile would let a single commit through before the next batch
	}
}

// slotPacer paces a node that streams from the primary, where commits may wait for it.
type slotPacer struct {
	pacer
	watch   *syncrep.Watch
	holding *atomic.Bool // a batch is being collected
}

func (p slotPacer) Allow() bool { return p.pacer.Allow() || !p.watch.Asynchronous() }

func (p slotPacer) Wait(ctx context.Context) {
	p.holding.Store(true)
	defer p.holding.Store(false)
	p.pacer.Wait(ctx)
}

// KeepFresh is for reads of the latest state, and keeps a node that streams from the primary from beginning batches. It
// returns false instead while one is being collected; a wait in the page store ends that.
func (f *Follower) KeepFresh(branch uint32) (fresh bool) {
	w := f.feeding.Load()
	if w == nil || w.st.Branch != branch || f.Host.Streams.Load() == 0 {
		return true
	}
	if w.pace.holding.Load() {
		return false
	}
	f.store.Demand(branch)
	return true
}

// demanded returns a channel that is closed once a read waits for this lineage.
func (w *lineageWAL) demanded() <-chan struct{} { return w.store.Demanded(w.st.Branch) }

// newSlotPacer returns the pacer of the stream from the primary. It begins no batch until its watch has seen the setting.
func (w *lineageWAL) newSlotPacer() slotPacer {
	return slotPacer{newPacer(shortBatch, w.demanded), syncrep.NewWatch(w.st.Node), new(atomic.Bool)}
}
