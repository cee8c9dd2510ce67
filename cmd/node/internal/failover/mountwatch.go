package failover

import (
	"context"
	"maps"
	"sync"
	"time"

	"everpage/cluster/fsm"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// The mount of a primary keeps a call open on every host. That tells it of a take-over at once, and its next call tells the
// coordinator whether its server is shut down.

const (
	// confirmWait is how long a take-over waits for the old mount. It covers a reconnection to a node that has restarted.
	confirmWait = 3 * time.Second
	confirmPoll = 2 * time.Millisecond
	// watchGap is the pause between two calls after which a mount is taken for dead, so that its successor need not wait.
	watchGap = 300 * time.Millisecond
)

// watchers has the last calls of WatchMount, by the IDs of mounts that have a lease.
type watchers struct {
	mu   sync.Mutex
	byID map[string]watcher
}

type watcher struct {
	calls    int // that are open
	ended    time.Time
	takeOver string // that the mount knew of when it read shutdown
	shutdown pg.LSN
}

// EnterWatch records a call of WatchMount, and returns the function that ends it. shutdown was read after the mount had learned of
// the take-over known.
func (c *Coordinator) EnterWatch(mountID, known string, shutdown pg.LSN) (leave func()) {
	s, w := c.cluster.State(), &c.watchers
	if fsm.FindMount(s, mountID) == nil {
		return func() {}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byID == nil {
		w.byID = map[string]watcher{}
	}
	maps.DeleteFunc(w.byID, func(id string, x watcher) bool { return x.calls == 0 && fsm.FindMount(s, id) == nil })
	x := w.byID[mountID]
	x.calls++
	if known != "" { // a canceled call from before the fence may arrive late
		x.takeOver = known
		x.shutdown = shutdown
	}
	w.byID[mountID] = x
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		x := w.byID[mountID]
		x.calls--
		x.ended = time.Now()
		w.byID[mountID] = x
	}
}

func (w *watchers) get(id string) (_ watcher, seen bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	x, seen := w.byID[id]
	return x, seen
}

// confirmShutdown waits until the mount of a lease has seen the fence of a take-over, and returns its shutdown checkpoint
// as of then, which is 0 if its server runs. It gives up early on a mount that has stopped calling.
func (c *Coordinator) confirmShutdown(ctx context.Context, l fsm.Lease, takeOver string) (shutdown pg.LSN, answered bool) {
	ctx, cancel := context.WithTimeout(ctx, confirmWait)
	defer cancel()
	gap := watchGap
	for {
		now := fsm.FindMount(c.cluster.State(), l.Mount.ID)
		if now != nil && now.Mount.Shutdown != 0 { // it has outlived its server, so this is no failover
			gap = confirmWait
		}
		x, seen := c.watchers.get(l.Mount.ID)
		switch {
		case x.takeOver == takeOver:
			return x.shutdown, true
		case !seen && time.Since(c.began) > confirmWait, seen && x.calls == 0 && time.Since(x.ended) > gap:
			return 0, false
		}
		if retry.Sleep(ctx, confirmPoll) != nil {
			return 0, false
		}
	}
}
