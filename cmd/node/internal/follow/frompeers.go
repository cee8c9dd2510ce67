package follow

import (
	"context"
	"errors"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file receives WAL on a node without a slot. It follows one of the nodes that have a slot, its feeder. It drops its
// own slot only after it has caught up with a peer.

const (
	// slotsEvery is the interval between attempts to drop an unneeded slot.
	slotsEvery = 5 * time.Second
	// relayEvery is the interval of relayDemand. It is less than a demand lasts in the feeder's page store.
	relayEvery = time.Second
	// recentTimeout bounds ReadRecent, for which a client waits.
	recentTimeout = time.Second
)

// hasSlot reports whether a node is meant to stream from the primary.
func (f *feed) hasSlot(h survey.Holder) bool { return f.host.Chosen(f.cluster.State(), h.ID) }

// peerOrder returns the peers in the order in which they are tried. The first is this node's own feeder.
func (f *feed) peerOrder() survey.Holders {
	return survey.Hosts(f.cluster).FeedOrder(f.cluster.ID(), f.hasSlot)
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
	for _, h := range f.peerOrder() {
		f.status.set(StateStreaming, "from node "+h.Address)
		err := f.copyFrom(ctx, h.Address, nil)
		if err == nil {
			caughtUp()
		}
		// Two nodes without a slot could wait for each other, and a feeder that is still catching up would be silent.
		if err == nil && f.hasSlot(h) && f.askPeer(ctx, h.ID, f.st.Branch).Spooled >= f.spool.Durable() {
			err = f.followFeeder(ctx, h)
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
func (f *feed) followFeeder(ctx context.Context, feeder survey.Holder) error {
	f.promises.begin(f.st.Branch, feeder.Address, f.spool.Written)
	defer f.promises.end()
	var relaying sync.WaitGroup
	defer relaying.Wait()
	following, stop := cancelUnless(ctx, exchangeEvery, f.staysWith(feeder))
	defer stop()
	relaying.Go(func() { f.relayDemand(following, feeder) })
	pace := newPacer(longBatch, f.demanded)
	for {
		err := f.copyFrom(following, feeder.Address, pace.Allow)
		if following.Err() != nil {
			return errOtherFeeder
		}
		if !errors.Is(err, errPaused) {
			return err
		}
		pace.batch = longBatch
		if f.cluster.IsLeader() {
			pace.batch = shortBatch
		}
		pace.Wait(following)
	}
}

// relayDemand keeps the feeder from batching while reads wait on this node. The feeder takes a request for the WAL that
// it has now as a waiting read of its own.
func (f *feed) relayDemand(ctx context.Context, feeder survey.Holder) {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-f.demanded():
			_ = f.copyFrom(ctx, feeder.Address, nil) // the stream notices a feeder that fails
			_ = retry.Sleep(ctx, relayEvery)         // the loop ends with ctx
		}
	}
}

// staysWith returns a condition that holds while a peer should feed this node. The node returns to its own feeder only
// once that has more WAL than the node had at the previous call, because one that is stuck would cost a long silence.
func (f *feed) staysWith(feeder survey.Holder) func(context.Context) bool {
	had := ^pg.LSN(0)
	return func(ctx context.Context) bool {
		order := f.peerOrder()
		if len(order) == 0 || !f.hasSlot(feeder) || f.cluster.PageAddress(feeder.ID) != feeder.Address {
			return false
		}
		before := had
		had = f.spool.Durable()
		return order[0].ID == feeder.ID || had <= before || f.askPeer(ctx, order[0].ID, f.st.Branch).Spooled <= before
	}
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
	src, done, err := f.openOnPeer(ctx, branch, spool.Timeline(), at, end)
	if err != nil {
		return false
	}
	defer done()
	return readFull(src, p, at) == nil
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
