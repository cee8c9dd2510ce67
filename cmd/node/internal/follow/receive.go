package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/host"
	"everpage/cmd/node/internal/peer"
	"everpage/wal"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file receives WAL from the primary, and handles the errors of streaming. WAL is never skipped: a gap is filled from
// elsewhere, or the lineage is copied or imported again.

// exchangeEvery is the interval at which nodes poll each other for WAL while the primary sends none.
const exchangeEvery = time.Second

// feed receives the WAL of one lineage into its spool.
type feed struct {
	*lineageWAL
	receiver *stream.Receiver
	control  *control
	status   *reporter
	slots    *Slots
	host     *host.Host
	throttle *historyThrottle

	restoring restoreState
}

// receiveOrFetch fills the spool from the primary, or from a peer if enough nodes already stream from the primary.
// While the primary is down, the nodes exchange WAL until all have the same.
func (f *feed) receiveOrFetch(ctx context.Context) error {
	if f.spool.Written() == 0 && len(peer.Others(f.cluster)) > 0 && f.st.Imported {
		// The slot may start slightly after the LSN at which the lineage was copied.
		if err := f.fill(ctx); err != nil {
			f.log.Debug("not all nodes have the WAL before the slot", "error", err)
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		for ctx.Err() == nil {
			if f.host.StreamsDirectly() || f.st.Until != 0 {
				if err := f.receiveDirectly(ctx); err != nil {
					return err
				}
			} else if err := f.fetchFromPeers(ctx); err != nil {
				return err
			}
		}
		return context.Cause(ctx)
	})
	g.Go(func() error { return f.exchange(ctx) })
	g.Go(func() error { return f.watchPeerGaps(ctx) })
	if f.opt.RestoreCommand != "" {
		g.Go(func() error { return f.restoreForPeers(ctx) })
	}
	return g.Wait()
}

// watchDirect returns a context that is canceled when the node should switch between the primary and its peers. It
// never ends a stream that commits need.
func (f *feed) watchDirect(ctx context.Context, direct bool) (context.Context, func()) {
	return cancelUnless(ctx, exchangeEvery, func(ctx context.Context) bool {
		return f.host.StreamsDirectly() == direct || direct && f.host.MayStopStreaming(ctx) != nil
	})
}

// cancelUnless polls a condition, and cancels the returned context once it is false. The caller must call stop.
func cancelUnless(ctx context.Context, every time.Duration, holds func(context.Context) bool) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var polling sync.WaitGroup
	polling.Go(func() {
		for holds(ctx) && retry.Sleep(ctx, retry.UntilTick(every)) == nil {
		}
		cancel()
	})
	return ctx, func() { cancel(); polling.Wait() }
}

// receiveDirectly streams from the primary as long as this node should.
func (f *feed) receiveDirectly(ctx context.Context) error {
	if f.st.Until != 0 { // every node may stream the rest of an old timeline
		return f.receive(ctx)
	}
	f.host.Streams.Add(1)
	defer f.host.Streams.Add(-1)
	if !f.host.StreamsDirectly() { // the host was retired before the increment
		return nil
	}
	watched, stop := f.watchDirect(ctx, true)
	defer stop()
	err := f.receive(watched)
	if watched.Err() != nil && ctx.Err() == nil {
		return nil
	}
	return err
}

// exchange fetches WAL from peers while the primary sends none.
func (f *feed) exchange(ctx context.Context) error {
	for retry.Sleep(ctx, retry.UntilTick(exchangeEvery)) == nil {
		fetching := !f.host.StreamsDirectly() && f.st.Until == 0
		streaming := f.receiver.Status().State == stream.Streaming && !f.behindSuccessor()
		if streaming || fetching || f.spool.Written() == 0 {
			continue
		}
		err := f.fill(ctx)
		var diverged *wal.DivergedError
		if errors.As(err, &diverged) {
			f.status.warn("this node's WAL differs from another node's: " + err.Error())
		}
		if spoolErr := f.spool.Err(); spoolErr != nil {
			return spoolErr
		}
	}
	return context.Cause(ctx)
}

// behindSuccessor reports whether a new primary was mounted beyond this node's WAL. The connection to the lost one may
// take a minute to time out.
func (f *feed) behindSuccessor() bool {
	return slices.ContainsFunc(f.cluster.State().Leases, func(l fsm.Lease) bool {
		return l.Mount.Role == command.MountPrimary && l.Branch == f.st.Branch && l.LSN > f.spool.Durable()
	})
}

// refusedWait is the delay before reconnecting to a rejected server.
const refusedWait = 5 * time.Second

// receive streams until ctx ends, the spool fails or the lineage must be recreated. A server that is rejected or has
// left the timeline does not stop ingest. It is retried slowly, because its address may return to the correct server.
func (f *feed) receive(ctx context.Context) error {
	for {
		err := f.receiver.Run(ctx)
		var end *stream.EndOfTimeline
		var sink *stream.SinkError
		ended := errors.As(err, &end)
		var elsewhere *stream.ElsewhereError
		if ctx.Err() != nil || errors.As(err, &sink) || (!ended && !stream.Refused(err)) {
			return err
		}
		wait := f.opt.Duties.Scale(refusedWait)
		switch {
		case ended && f.st.Until == 0:
			err = f.switched(ctx, f.st, end)
		case errors.As(err, &elsewhere) && f.st.Until == 0:
			err = f.restored(ctx, elsewhere)
		case ended && end.Switch >= f.st.Until: // all required WAL has been received
			err, wait = nil, leadEvery
		case errors.Is(err, stream.ErrSlotMissing) || errors.Is(err, stream.ErrSlotLost):
			var again bool
			if again, err = f.recreateSlot(ctx, err); again {
				continue
			}
		case errors.Is(err, stream.ErrWALRemoved):
			err = f.recoverRemovedWAL(ctx, err)
			if errors.Is(err, errBackupWALRemoved) {
				return err
			}
		case errors.Is(err, stream.ErrSegment) && f.st.Until == 0 && f.cluster.IsLeader(): // pg_resetwal --wal-segsize
			err = f.restartHistory(ctx, err.Error(), err)
		default:
			err = withAttachHint(err)
		}
		if err != nil && ctx.Err() == nil { // a new lineage cancels ctx, also while it is being proposed
			f.status.set(StateStopped, err.Error())
			f.log.Error("could not stream from the primary", "error", err, "retry_in", wait)
		}
		if retry.Sleep(ctx, wait) != nil {
			return context.Cause(ctx)
		}
	}
}

// recreateSlot replaces a missing or invalidated slot. A promoted standby never had it, the leader drops the slots of
// absent nodes, the server invalidates a slot that retains too much WAL, and a node recovered under a new name has
// none. No WAL is skipped: if some was removed meanwhile, the next attempt to stream fails.
func (f *feed) recreateSlot(ctx context.Context, reason error) (again bool, err error) {
	promoted := f.receiver.Status().Server.Timeline > f.st.Timeline || f.copied(f.st.Branch, f.applied(f.st.Branch))
	f.log.Warn("recreating the replication slot", "slot", f.st.Slot, "error", reason)
	var errs []error
	if !promoted { // peers have what the primary has removed; one response suffices
		for _, address := range peer.Others(f.cluster) {
			err := f.fillFrom(ctx, address)
			if err == nil {
				errs = nil
				break
			}
			errs = append(errs, err)
		}
	}
	if err := errors.Join(append(errs, f.slots.ensure(ctx, f.st))...); err != nil {
		f.log.Warn("could not recreate the replication slot", "error", err)
		return false, errors.Join(reason, err)
	}
	return true, reason
}

// recoverRemovedWAL fetches WAL that the primary has removed from peers, the object store or the user's archive. If it
// is available nowhere, the leader starts a new history.
func (f *feed) recoverRemovedWAL(ctx context.Context, reason error) error {
	before := f.spool.Durable()
	awaited, silent := f.awaitedPeer(ctx) // first, so that fill gets all that a peer has restored before a hole
	fillErr := cmp.Or(f.fill(ctx), silent)
	storeErr := f.fillFromStore(ctx)
	var restoreErr error
	if f.spool.Durable() == before {
		restoreErr = f.restore(ctx)
	}
	p, _ := f.store.Progress(f.st.Branch)
	switch now := f.spool.Durable(); {
	case now > before:
		f.log.Info("found WAL that the primary no longer has", "from", before, "to", now)
		return nil
	case f.st.Until != 0:
		return reason // see WatchStranded
	case !f.st.Imported && p.Consistent == 0: // the base backup is not consistent yet
		return fmt.Errorf("%w: %w", errBackupWALRemoved, reason)
	case restoreErr != nil:
		return fmt.Errorf("%w; %w", reason, restoreErr)
	case awaited != "":
		f.status.set(stateWaiting, fmt.Sprintf("%v; waiting for the restore command of node %s", reason, awaited))
		return nil
	case !f.cluster.IsLeader(), f.opt.RestoreCommand != "" && !f.atHole():
		return reason
	case fillErr != nil || storeErr != nil:
		return fmt.Errorf("%w; could not check the other nodes or the object store for it: %w", reason, errors.Join(fillErr, storeErr))
	case f.applied(f.st.Branch) < now:
		return reason // ingest the received WAL first
	}
	hole := fmt.Sprintf("WAL of timeline %d from %s on is missing: the primary has removed it, and neither another node nor the object store has it", f.st.Timeline, before)
	return f.restartHistory(ctx, hole, reason)
}
