package follow

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/host"
	"everpage/cmd/node/internal/primaryconf"
	"everpage/cmd/node/internal/survey"
	"everpage/wal"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file receives WAL from the primary, and handles the errors of streaming. WAL is never skipped: a gap is filled from
// elsewhere, or the lineage is copied or imported again.

// exchangeEvery is the interval at which nodes poll each other for WAL while the primary sends none.
const exchangeEvery = time.Second

// exchangeSoon is the first such interval after a fence.
const exchangeSoon = 10 * time.Millisecond

// feed receives the WAL of one lineage into its spool.
type feed struct {
	*lineageWAL
	receiver  *stream.Receiver // never runs if the target has a Sender
	acceptor  *acceptor        // nil unless it has one, and the lineage is main
	config    *primaryconf.Config
	pace      slotPacer // of receiver
	admission *admission
	control   *control
	status    *reporter
	slots     *Slots
	host      *host.Host
	throttle  *historyThrottle

	restoring   restoreState
	gapSearches int // so far; only the receiving goroutine uses it
}

// isStreaming reports whether the node is connected to the primary, or to its mount.
func (f *feed) isStreaming() bool {
	return f.acceptor.progress() != nil || f.receiver.Status().State == stream.Streaming
}

// receiveOrFetch fills the spool from the primary, or from a peer if enough nodes already stream from the primary.
// While the primary is down, the nodes exchange WAL until all have the same.
func (f *feed) receiveOrFetch(ctx context.Context) error {
	if f.spool.Written() == 0 && f.st.Imported {
		// The slot may start slightly after the LSN at which the lineage was copied.
		if err := f.fill(ctx); err != nil {
			f.log.Debug("not all nodes have the WAL before the slot", "error", err)
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		if f.st.TakeOver != "" {
			return f.awaitSuccessor(ctx)
		}
		for ctx.Err() == nil {
			if f.usesPrimary() {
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
	if f.st.Sender != "" { // the nodes have acknowledged all that the server has removed, so there is no gap
		return g.Wait()
	}
	g.Go(func() error { return f.watchPeerGaps(ctx) })
	if f.opt.RestoreCommand != "" {
		g.Go(func() error { return f.restoreForPeers(ctx) })
	}
	return g.Wait()
}

// usesPrimary reports whether the node should stream from the primary. Every node does for the rest of an old timeline.
func (f *feed) usesPrimary() bool { return f.host.StreamsDirectly() || f.st.Until != 0 }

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
	began := time.Now()
	for retry.Sleep(ctx, exchangePause(f.st, time.Since(began))) == nil {
		if !f.needsExchange() {
			continue
		}
		before := f.spool.Durable()
		err := f.fill(ctx)
		if f.spool.Durable() == before && f.lacksRemovedWAL(time.Since(began)) {
			f.tryArchive(ctx)
		}
		if _, ok := errors.AsType[*wal.DivergedError](err); ok {
			f.status.warn("this node's WAL differs from another node's: " + err.Error())
		}
		if spoolErr := f.spool.Err(); spoolErr != nil {
			return spoolErr
		}
	}
	return context.Cause(ctx)
}

func (f *feed) needsExchange() bool {
	switch {
	case f.st.TakeOver != "":
		return true
	case !f.usesPrimary():
		return false
	case f.st.Sender != "":
		progress := f.acceptor.progress()
		return progress == nil || progress.Lacking
	}
	streaming := f.receiver.Status().State == stream.Streaming && !f.behindSuccessor()
	return !streaming && f.spool.Written() != 0
}

// lacksRemovedWAL reports whether a feed of some age needs WAL that no sender has. Its peers had time to open their spools.
func (f *feed) lacksRemovedWAL(age time.Duration) bool {
	if progress := f.acceptor.progress(); progress != nil {
		return progress.Lacking
	}
	return f.st.Sender != "" && f.st.Until != 0 && age > 2*exchangeEvery
}

// exchangePause returns the time until the next exchange in a feed of some age. A successor waits for the WAL of a fenced
// node, so that asks at once, and again soon because its peers are reopening their spools too.
func exchangePause(st target, age time.Duration) time.Duration {
	isAwaited := st.TakeOver != "" || (st.Sender != "" && st.Until != 0)
	if isAwaited && age < 2*exchangeEvery {
		return exchangeSoon + age/2
	}
	return retry.UntilTick(exchangeEvery)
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
	switch {
	case f.acceptor != nil:
		return f.reportSender(ctx)
	case f.st.Sender != "": // the rest of an old timeline comes from the peers
		<-ctx.Done()
		return context.Cause(ctx)
	}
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
			err = f.switched(ctx, end)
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
			err = f.closeGap(ctx, err)
			if errors.Is(err, errBackupWALRemoved) {
				return err
			}
		case errors.Is(err, stream.ErrSegment) && f.st.Until == 0 && f.cluster.IsLeader(): // pg_resetwal --wal-segsize
			err = f.restartHistory(ctx, err.Error(), err)
		default:
			err = withAttachHint(f.cluster.State(), err)
		}
		if err != nil && ctx.Err() == nil { // a new lineage cancels ctx, also while it is being proposed
			f.status.setFailed(StateStopped, err.Error(), err)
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
	if !promoted { // peers have what the primary may have removed
		alive := survey.Peers(f.cluster).Where(func(h survey.Holder) bool { return h.Alive }) // commits may be waiting
		f.search(ctx, &survey.Survey{Need: survey.Exchange, Began: f.spool.Durable(), Peers: alive}, nil)
	}
	if err := f.slots.ensure(ctx, f.st); err != nil {
		f.log.Warn("could not recreate the replication slot", "error", err)
		return false, errors.Join(reason, err)
	}
	return true, reason
}
