package follow

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/fanout"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/host"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file receives WAL on a node without a slot. It follows another node, its feeder, and may feed further ones.
// Package fanout lays out that tree. The node drops its own slot only after it has caught up with a peer.

const (
	// slotsEvery is the interval between attempts to drop an unneeded slot.
	slotsEvery = 5 * time.Second
	// relayEvery is the interval of relayDemand. It is less than a demand lasts in the feeder's page store.
	relayEvery = time.Second
	// recentTimeout bounds ReadRecent, for which a client waits.
	recentTimeout = time.Second
)

// feedingTree lays out the tree as this node sees the cluster now. The state lists the nodes by name.
func feedingTree(h *host.Host) fanout.Tree {
	s := h.Cluster.State()
	var nodes []fanout.Node
	for _, n := range s.Nodes {
		alive, _ := h.Cluster.Alive(n.ID)
		nodes = append(nodes, fanout.Node{ID: n.ID, Alive: alive, Slot: h.Chosen(s, n.ID)})
	}
	return fanout.Lay(nodes)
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
	watch := &feederWatch{
		self:    f.cluster.ID(),
		ask:     func(ctx context.Context, id string) survey.Holder { return f.askPeer(ctx, id, f.st.Branch) },
		durable: f.spool.Durable,
		pieces:  f.pieces.Load,
		due:     f.spool.Durable(),
	}
	for watched.Err() == nil {
		if exhausted := f.tryFeeders(watched, watch, dropSlot); exhausted {
			f.pollPeers(watched, dropSlot)
			watch.due = f.spool.Durable() // whoever had more may be gone
		}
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

// tryFeeders follows each acceptable candidate until that fails. It returns early if the node should choose again.
func (f *feed) tryFeeders(ctx context.Context, watch *feederWatch, caughtUp func()) (exhausted bool) {
	tree := feedingTree(f.host)
	for _, id := range tree.Candidates(f.cluster.ID()) {
		if !watch.accepts(ctx, tree, id) {
			continue
		}
		err := f.followFeeder(ctx, id, watch, caughtUp)
		switch {
		case ctx.Err() != nil, f.spool.Err() != nil, errors.Is(err, errOtherFeeder):
			return false
		case errors.Is(err, errFeederBehind):
			f.log.Info("leaving a feeder that has fallen behind", "feeder", f.cluster.PageAddress(id))
			return false
		}
		f.status.set(stateWaiting, err.Error())
	}
	return ctx.Err() == nil
}

// pollPeers takes the WAL that each peer has now, and then pauses. It waits for no new WAL, so any peer will do.
func (f *feed) pollPeers(ctx context.Context, caughtUp func()) {
	for _, address := range peer.Others(f.cluster) {
		f.status.setFed(address)
		err := f.copyFrom(ctx, address, nil)
		switch {
		case ctx.Err() != nil, f.spool.Err() != nil:
			return
		case err != nil:
			f.status.set(stateWaiting, err.Error())
		default:
			caughtUp()
		}
	}
	_ = retry.Sleep(ctx, exchangeEvery) // the caller's loop ends with ctx
}

// followFeeder takes a feeder's WAL until that fails or the watch objects. It always returns an error.
func (f *feed) followFeeder(ctx context.Context, id string, watch *feederWatch, caughtUp func()) error {
	address := f.cluster.PageAddress(id)
	f.status.setFed(address)
	watch.begin(id)
	var batch atomic.Int64
	batch.Store(int64(f.batchIn(feedingTree(f.host))))
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if err := f.copyFrom(ctx, address, nil); err != nil {
			return err
		}
		caughtUp()
		return f.streamFrom(ctx, address, func() time.Duration { return time.Duration(batch.Load()) })
	})
	g.Go(func() error { return f.relayDemand(ctx, address) })
	g.Go(func() error {
		for retry.Sleep(ctx, lookEvery) == nil {
			if f.cluster.PageAddress(id) != address {
				return errOtherFeeder
			}
			tree := feedingTree(f.host)
			batch.Store(int64(f.batchIn(tree)))
			if err := watch.look(ctx, tree); err != nil {
				return err
			}
		}
		return context.Cause(ctx)
	})
	return g.Wait()
}

// batchIn returns this node's part of longBatch, so that the delay does not grow with the depth of the tree.
func (f *feed) batchIn(tree fanout.Tree) time.Duration {
	batch := longBatch / time.Duration(max(1, tree.Chain(f.cluster.ID())))
	if f.cluster.IsLeader() {
		return min(batch, shortBatch)
	}
	return batch
}

// streamFrom appends a feeder's WAL as it arrives there, or in batches. It reopens a stream that has ended in silence.
func (f *feed) streamFrom(ctx context.Context, address string, batch func() time.Duration) error {
	f.promises.begin(f.st.Branch, address, f.spool.Written)
	defer f.promises.end()
	pace := newPacer(longBatch, f.demanded)
	for {
		err := f.copyFrom(ctx, address, pace.Allow)
		switch {
		case errors.Is(err, errPaused):
			pace.batch = batch()
			pace.Wait(ctx)
		case err != nil:
			return err
		default:
			// A call that succeeds also keeps the silence from raising the time limit of later ones.
			if err := f.copyFrom(ctx, address, nil); err != nil {
				return err
			}
		}
	}
}

// relayDemand keeps the feeder from batching while reads wait on this node. The feeder takes that for a waiting read of
// its own, and so relays it in turn.
func (f *feed) relayDemand(ctx context.Context, address string) error {
	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-f.demanded():
			_ = f.peers.DemandWAL(ctx, address, f.st.Branch, f.spool.Timeline()) // the stream notices a failure
			_ = retry.Sleep(ctx, relayEvery)                                     // the loop ends with ctx
		}
	}
	return context.Cause(ctx)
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
	if f.st.Sender != "" {
		return
	}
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
