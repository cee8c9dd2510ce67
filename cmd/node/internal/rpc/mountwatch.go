package rpc

import (
	"context"
	"maps"
	"sync"
	"time"

	"everpage/cluster/fsm"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// The mount of a primary keeps a call open on every host. That tells it of a take-over at once, and its next call tells the
// coordinator whether its server is shut down.

const (
	watchHold = time.Second // of one WatchMount; a node that stops waits for its calls
	// confirmWait is how long a take-over waits for the old mount. It covers a reconnection to a node that has restarted.
	confirmWait = 3 * time.Second
	confirmPoll = 2 * time.Millisecond
	// watchGap is the pause between two calls after which a mount is taken for dead, so that its successor need not wait.
	watchGap = 300 * time.Millisecond
)

// WatchMount implements pb.AdminServiceServer.
func (a *admin) WatchMount(ctx context.Context, req *pb.WatchMountRequest) (*pb.MountStanding, error) {
	defer a.n.watchers.enter(a.n.cluster.State(), req)()
	if req.Known != nil {
		holding, cancel := context.WithTimeout(ctx, watchHold)
		defer cancel()
		_, err := a.n.cluster.Until(holding, func(s *fsm.State) bool { return !isSameStanding(standingOf(s, req), req.Known) })
		if err != nil { // no news is not worth an entry in the Raft log
			return req.Known, nil
		}
	}
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, pageapi.StatusError(leaseError(err))
	}
	return standingOf(a.n.cluster.State(), req), nil
}

func standingOf(s *fsm.State, req *pb.WatchMountRequest) *pb.MountStanding {
	return &pb.MountStanding{TakeOver: s.TakeOvers.Pending.ID, Replaced: fsm.IsReplaced(s, req.SystemId, req.Timeline, req.KeepsLimit)}
}

func isSameStanding(a, b *pb.MountStanding) bool {
	return a.TakeOver == b.TakeOver && a.Replaced == b.Replaced
}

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

// enter records a call, and returns the function that ends it.
func (w *watchers) enter(s *fsm.State, req *pb.WatchMountRequest) (leave func()) {
	if fsm.FindMount(s, req.Id) == nil {
		return func() {}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.byID == nil {
		w.byID = map[string]watcher{}
	}
	maps.DeleteFunc(w.byID, func(id string, x watcher) bool { return x.calls == 0 && fsm.FindMount(s, id) == nil })
	x := w.byID[req.Id]
	x.calls++
	if known := req.Known.GetTakeOver(); known != "" { // a canceled call from before the fence may arrive late
		x.takeOver = known
		x.shutdown = pg.LSN(req.ShutdownLsn)
	}
	w.byID[req.Id] = x
	return func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		x := w.byID[req.Id]
		x.calls--
		x.ended = time.Now()
		w.byID[req.Id] = x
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
func (n *Services) confirmShutdown(ctx context.Context, l fsm.Lease, takeOver string) (shutdown pg.LSN, answered bool) {
	ctx, cancel := context.WithTimeout(ctx, confirmWait)
	defer cancel()
	gap := watchGap
	for {
		now := fsm.FindMount(n.cluster.State(), l.Mount.ID)
		if now != nil && now.Mount.Shutdown != 0 { // it has outlived its server, so this is no failover
			gap = confirmWait
		}
		x, seen := n.watchers.get(l.Mount.ID)
		switch {
		case x.takeOver == takeOver:
			return x.shutdown, true
		case !seen && time.Since(n.began) > confirmWait, seen && x.calls == 0 && time.Since(x.ended) > gap:
			return 0, false
		}
		if retry.Sleep(ctx, confirmPoll) != nil {
			return 0, false
		}
	}
}
