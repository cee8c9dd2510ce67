package follow

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file receives WAL on a node without a slot. It follows one of the nodes that have a slot, its feeder. It drops its
// own slot only after it has caught up with a peer.

const (
	// slotsEvery is the interval between attempts to drop an unneeded slot.
	slotsEvery = 5 * time.Second
	// recentTimeout bounds ReadRecent, for which a client waits.
	recentTimeout = time.Second
)

// peerOrder returns the addresses of the peers in the order in which they are tried, and those that are feeders.
func (f *feed) peerOrder() (all, feeders []string) {
	s := f.cluster.State()
	var fed, live []string
	for _, n := range s.Nodes {
		if !f.host.Chosen(s, n.ID) {
			fed = append(fed, n.ID)
			continue
		}
		address := f.cluster.PageAddress(n.ID)
		feeders = append(feeders, address)
		if alive, _ := f.cluster.Alive(n.ID); alive && n.ID != f.cluster.ID() {
			live = append(live, address)
		}
	}
	others := slices.DeleteFunc(peer.Others(f.cluster), func(address string) bool { return slices.Contains(live, address) })
	return slices.Concat(rotate(live, slices.Index(fed, f.cluster.ID())), others), feeders
}

// rotate returns the feeders in the order of the node with a given rank, so that each is the first for equally many.
func rotate(feeders []string, rank int) []string {
	if len(feeders) == 0 || rank < 0 {
		return feeders
	}
	first := rank % len(feeders)
	return slices.Concat(feeders[first:], feeders[:first])
}

// fetchFromPeers streams from peers until this node should stream from the primary.
func (f *feed) fetchFromPeers(ctx context.Context) error {
	watched, stop := f.watchDirect(ctx, false)
	defer stop()
	var slot errgroup.Group
	defer slot.Wait()
	dropSlot := sync.OnceFunc(func() {
		slot.Go(func() error { f.dropOwnSlot(watched); return nil })
	})
	for watched.Err() == nil {
		f.tryPeers(watched, dropSlot)
		if err := f.spool.Err(); err != nil {
			stop()
			return err
		}
	}
	slot.Wait()
	// Streaming from the primary requires a slot.
	if ctx.Err() == nil && f.host.StreamsDirectly() {
		if err := f.slots.ensure(ctx, f.st); err != nil {
			f.status.warn("could not create the replication slot: " + err.Error())
		}
	}
	return ctx.Err()
}

// tryPeers takes WAL from each peer in turn, and from a feeder until that fails or is silent. It returns early if the
// node should choose its feeder again, and otherwise after a pause.
func (f *feed) tryPeers(ctx context.Context, caughtUp func()) {
	order, feeders := f.peerOrder()
	for _, address := range order {
		f.status.set(StateStreaming, "from node "+address)
		err := f.fillFrom(ctx, address)
		if err == nil {
			caughtUp()
		}
		// Two nodes without a slot could wait for each other, and a feeder that is still catching up would be silent.
		if err == nil && slices.Contains(feeders, address) && f.endAt(ctx, address) >= f.spool.Durable() {
			err = f.followFeeder(ctx, address)
		}
		if ctx.Err() != nil || f.spool.Err() != nil || errors.Is(err, errOtherFeeder) {
			return
		}
		if err != nil {
			f.status.set(stateWaiting, err.Error())
		}
	}
	_ = retry.Sleep(ctx, exchangeEvery) // the caller's loop ends with ctx
}

var errOtherFeeder = errors.New("another feeder is to be tried")

// followFeeder appends a feeder's WAL as it arrives there, or in batches.
func (f *feed) followFeeder(ctx context.Context, address string) error {
	following, stop := cancelUnless(ctx, exchangeEvery, f.staysWith(address))
	defer stop()
	pace := newPacer(func() <-chan struct{} { return f.store.Demanded(f.st.Branch) })
	for {
		// The leader does not batch, since the archive would lag by that much more.
		err := f.copyFrom(following, address, func() bool { return f.cluster.IsLeader() || pace.allow() })
		if following.Err() != nil {
			return errOtherFeeder
		}
		if !errors.Is(err, errPaused) {
			return err
		}
		pace.wait(following)
	}
}

// staysWith returns a condition that holds while a peer should feed this node. The node returns to its own feeder only
// once that has more WAL than the node had at the previous call, because one that is stuck would cost a long silence.
func (f *feed) staysWith(address string) func(context.Context) bool {
	had := ^pg.LSN(0)
	return func(ctx context.Context) bool {
		order, feeders := f.peerOrder()
		if len(order) == 0 || !slices.Contains(feeders, address) {
			return false
		}
		before := had
		had = f.spool.Durable()
		return order[0] == address || had <= before || f.endAt(ctx, order[0]) <= before
	}
}

// endAt returns the end of a peer's WAL, or 0 if it does not respond.
func (f *feed) endAt(ctx context.Context, address string) pg.LSN {
	progress, _ := f.peers.ProgressAt(ctx, address)
	for _, b := range progress.GetBranches() {
		if b.Branch == f.st.Branch {
			return pg.LSN(b.SpoolDurable)
		}
	}
	return 0
}

// ReadRecent fills p with WAL from a lineage's spool. A node without a slot asks its peers for what it has trimmed earlier
// than they would.
func (f *Follower) ReadRecent(ctx context.Context, branch uint32, p []byte, at pg.LSN) (ok bool) {
	end := at + pg.LSN(len(p))
	spool := f.Files.Spool(branch)
	if spool == nil || spool.Durable() < end {
		return false
	}
	if readFull(spool, p, at) == nil {
		return true
	}
	if f.Host.StreamsDirectly() || at+pg.LSN(f.opt.spoolKeep()) < spool.First() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, recentTimeout)
	defer cancel()
	return slices.ContainsFunc(peer.Others(f.cluster), func(address string) bool {
		src, done, err := f.peers.OpenWAL(ctx, address, branch, spool.Timeline(), at, end)
		if err != nil {
			return false
		}
		defer done()
		return readFull(src, p, at) == nil
	})
}

// dropOwnSlot drops this node's slot, which would retain WAL indefinitely while the node streams from peers.
func (f *feed) dropOwnSlot(ctx context.Context) {
	subject := "drop the unneeded slot " + f.st.Slot
	defer f.opt.Duties.Forget(duty.Maintain, subject)
	for {
		err := DropSlot(ctx, f.opt.Connector, fsm.LeftSlot{Slot: f.st.Slot, Conninfo: f.st.Conninfo}, f.st.identity())
		if err == nil || ctx.Err() != nil {
			return
		}
		f.opt.Duties.Report(duty.Maintain, subject, err)
		if retry.Sleep(ctx, slotsEvery) != nil {
			return
		}
	}
}
