package rpc

import (
	"context"
	"sync"
	"time"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal/retry"
)

// leaseSaver has the leader write a root whenever the leases, kept points, retention, lineages or sources change, so that
// a recovery knows them. Backups alone would not do: they come minutes apart, and never while the primary is idle.
type leaseSaver struct {
	mu      sync.Mutex
	saved   uint64 // index of the newest state whose leases are in the object store
	failing bool
	changed chan struct{} // closed when the above change; nil while nobody waits
}

// saveWait bounds how long a new lease waits for the object store. The lease holds either way.
const saveWait = 500 * time.Millisecond

var savePause = retry.Backoff{Min: time.Second, Max: 30 * time.Second}

// awaitRoot gives the leader a moment to record in the object store what was just agreed.
func (n *Services) awaitRoot(ctx context.Context) {
	if n.objects != nil && !n.objects.ReadOnly() && n.cluster.IsLeader() {
		ctx, cancel := context.WithTimeout(ctx, saveWait)
		defer cancel()
		n.saver.await(ctx, n.cluster.State().Index)
	}
}

// run saves leases until ctx ends.
func (l *leaseSaver) run(ctx context.Context, c *cluster.Cluster, objects *objectstore.Objects, duties *duty.Board) {
	saved := &fsm.State{}
	for failures := 0; ctx.Err() == nil; {
		s, changed := c.Watch()
		var err error
		if !c.IsLeader() {
			saved = &fsm.State{} // the last leader may not have saved them
		} else if objectstore.NeedsRoot(s, saved) {
			if err = objects.WriteRoot(ctx); err == nil {
				saved = s
			}
		}
		l.report(s.Index, err)
		duties.Report(duty.Maintain, "recording leases, kept points and sources in the object store", err)
		if err != nil && ctx.Err() == nil {
			failures++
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

// await returns true when the leases of a state are in the object store, or false when writing there fails or ctx ends.
func (l *leaseSaver) await(ctx context.Context, index uint64) bool {
	for ctx.Err() == nil {
		l.mu.Lock()
		if l.changed == nil {
			l.changed = make(chan struct{})
		}
		saved, failing, changed := l.saved >= index, l.failing, l.changed
		l.mu.Unlock()
		if saved || failing {
			return saved
		}
		select {
		case <-ctx.Done():
		case <-changed:
		}
	}
	return false
}
