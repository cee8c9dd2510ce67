package rpc

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/objectstore"
	"everpage/wal/retry"
)

// leaseSaver has the leader write a root whenever the leases change, so that a recovery knows them. Backups alone would
// not do: they come minutes apart, and never while the primary is idle.
type leaseSaver struct {
	mu      sync.Mutex
	saved   uint64 // index of the newest state whose leases are in the object store
	failing bool
	changed chan struct{} // closed when the above change; nil while nobody waits
}

// saveWait bounds how long a new lease waits for the object store. The lease holds either way.
const saveWait = 500 * time.Millisecond

var savePause = retry.Backoff{Min: time.Second, Max: 30 * time.Second}

// sameLease ignores renewals.
func sameLease(a, b fsm.Lease) bool {
	return a.Number == b.Number && a.Seconds == b.Seconds && a.Moment == b.Moment
}

// run saves leases until ctx ends.
func (l *leaseSaver) run(ctx context.Context, c *cluster.Cluster, objects *objectstore.Objects, log *slog.Logger) {
	var saved []fsm.Lease
	for failures := 0; ctx.Err() == nil; {
		s, changed := c.Watch()
		var err error
		if !c.IsLeader() {
			saved = nil // the last leader may not have saved them
		} else if !slices.EqualFunc(s.Leases, saved, sameLease) {
			if err = writeRoot(ctx, objects); err == nil {
				saved = s.Leases
			}
		}
		l.report(s.Index, err)
		if err != nil && ctx.Err() == nil {
			if failures++; failures == 1 {
				log.Warn("could not record the leases in the object store; retrying", "error", err)
			}
			_ = retry.Sleep(ctx, savePause.After(failures))
			continue
		}
		failures = 0
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}

func writeRoot(ctx context.Context, objects *objectstore.Objects) error {
	if err := objects.Owner.Check(ctx); err != nil {
		return err
	}
	release, err := objects.Uploader.HoldRoots(ctx)
	if err == nil {
		release()
	}
	return err
}

func (l *leaseSaver) report(index uint64, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failing = err != nil; err == nil {
		l.saved = index
	}
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// await returns when the leases of a state are in the object store, when writing there fails, or after saveWait.
func (l *leaseSaver) await(ctx context.Context, index uint64) {
	ctx, cancel := context.WithTimeout(ctx, saveWait)
	defer cancel()
	for ctx.Err() == nil {
		l.mu.Lock()
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		done, changed := l.saved >= index || l.failing, l.changed
		l.mu.Unlock()
		if done {
			return
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
}
