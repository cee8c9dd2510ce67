package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup/archive"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

const (
	// exchangeEvery is how often nodes ask each other for WAL while the primary sends none.
	exchangeEvery = time.Second
	// slotsEvery is how often a node tries to drop the slot that it does not need.
	slotsEvery = 5 * time.Second
)

// receiveOrFetch fills the spool: from the primary, or, where enough nodes do that already, from one of them. While the primary is away nodes exchange what
// they have, so that all come as far as the furthest of them.
func (f *feed) receiveOrFetch(ctx context.Context) error {
	if f.spool.Written() == 0 && len(peer.Others(f.cluster)) > 0 && f.st.Imported {
		// The slot may have been made a little behind the LSN at which the branch was copied.
		if err := f.fill(ctx); err != nil {
			f.log.Debug("not all nodes have the WAL before the slot", "error", err)
		}
	}
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error {
		for ctx.Err() == nil {
			if f.direct() || f.st.Until != 0 {
				if err := f.receiveWhile(ctx); err != nil {
					return err
				}
			} else if err := f.fetchWhile(ctx); err != nil {
				return err
			}
		}
		return context.Cause(ctx)
	})
	g.Go(func() error { return f.exchange(ctx) })
	return g.Wait()
}

// direct tells whether this node receives from the primary itself.
func (f *feed) direct() bool {
	return streamsDirectly(f.Follower, f.cluster.State(), f.cluster.ID()) || f.Host.needed.Load()
}

// directAt tells the same of the node at an address.
func (f *feed) directAt(address string) bool {
	s := f.cluster.State()
	return slices.ContainsFunc(s.Nodes, func(n fsm.Node) bool {
		return f.cluster.PageAddress(n.ID) == address && streamsDirectly(f.Follower, s, n.ID)
	})
}

// watchDirect ends ctx when the node's way of receiving changes. A stream that commits need is not ended.
func (f *feed) watchDirect(ctx context.Context, direct bool) (context.Context, func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		tick := retry.NewTicker(exchangeEvery)
		defer tick.Stop()
		for f.direct() == direct || direct && f.Host.mayStopStreaming(ctx) != nil {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
			}
		}
		cancel()
	}()
	return ctx, func() { cancel(); <-done }
}

// receiveWhile receives from the primary for as long as this node is to.
func (f *feed) receiveWhile(ctx context.Context) error {
	if f.st.Until != 0 { // the rest of a timeline that was left: whoever has it will do
		return f.receive(ctx)
	}
	f.Host.streaming.Add(1)
	defer f.Host.streaming.Add(-1)
	if !f.direct() { // it was retired before it was counted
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

// fetchWhile takes WAL from other nodes for as long as this one is to.
func (f *feed) fetchWhile(ctx context.Context) error {
	watched, stop := f.watchDirect(ctx, false)
	defer stop()
	var slot errgroup.Group
	defer slot.Wait()
	caughtUp := false
	for watched.Err() == nil {
		for _, address := range peer.Others(f.cluster) {
			f.set(StateStreaming, "from node "+address)
			err := f.fillFrom(watched, address, false)
			if err == nil && !caughtUp {
				caughtUp = true
				slot.Go(func() error { f.giveUpSlot(watched); return nil })
			}
			if err == nil && f.directAt(address) { // two others could wait for each other
				err = f.fillFrom(watched, address, true)
			}
			if spoolErr := f.spool.Err(); spoolErr != nil {
				return spoolErr
			}
			if watched.Err() != nil {
				break
			}
			if err != nil {
				f.set(stateWaiting, err.Error())
			}
		}
		select {
		case <-watched.Done():
		case <-time.After(exchangeEvery):
		}
	}
	slot.Wait()
	// Whoever receives itself from now on needs a slot.
	if ctx.Err() == nil && f.direct() {
		if err := f.slots.ensure(ctx, f.st); err != nil {
			f.Warn("could not create the replication slot: " + err.Error())
		}
	}
	return ctx.Err()
}

// giveUpSlot drops this node's slot, which nobody moves on while the node gets its WAL from others: the primary would keep all behind it.
func (f *feed) giveUpSlot(ctx context.Context) {
	subject := "drop the unneeded slot " + f.st.Slot
	defer f.opt.Duties.Forget(duty.Maintain, subject)
	for {
		err := DropSlot(ctx, fsm.LeftSlot{Slot: f.st.Slot, Conninfo: f.st.Conninfo}, f.st.identity())
		if err == nil || ctx.Err() != nil {
			return
		}
		f.opt.Duties.Report(duty.Maintain, subject, err)
		select {
		case <-ctx.Done():
			return
		case <-time.After(slotsEvery):
		}
	}
}

// exchange takes WAL from the others while the primary sends none.
func (f *feed) exchange(ctx context.Context) error {
	tick := retry.NewTicker(exchangeEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		}
		if f.receiver.Status().State == stream.Streaming || !f.direct() && f.st.Until == 0 || f.spool.Written() == 0 {
			continue
		}
		err := f.fill(ctx)
		var diverged *wal.DivergedError
		if errors.As(err, &diverged) {
			f.Warn("this node's WAL differs from another node's: " + err.Error())
		}
		if spoolErr := f.spool.Err(); spoolErr != nil {
			return spoolErr
		}
	}
}

// refusedWait is how long until a server that was refused is asked again.
const refusedWait = 5 * time.Second

// receive streams until ctx ends or the spool fails. A server that is refused, or has left our timeline, ends nothing else: what was received before is still
// ingested. It is asked again, slowly: the address may be given back to the right server.
func (f *feed) receive(ctx context.Context) error {
	for {
		err := f.receiver.Run(ctx)
		var end *stream.EndOfTimeline
		var sink *stream.SinkError
		ended := errors.As(err, &end)
		var elsewhere *stream.ElsewhereError
		if ctx.Err() != nil || errors.As(err, &sink) || !ended && !stream.Refused(err) {
			return err
		}
		wait := refusedWait
		switch {
		case ended && f.st.Until == 0:
			err = f.switched(ctx, f.st, end)
		case errors.As(err, &elsewhere) && f.st.Until == 0:
			err = f.restored(ctx, elsewhere)
		case ended && end.Switch >= f.st.Until: // all that is wanted of it is here
			err, wait = nil, leadEvery
		case errors.Is(err, stream.ErrSlotMissing) || errors.Is(err, stream.ErrSlotLost):
			var again bool
			if again, err = f.slotGone(ctx, err); again {
				continue
			}
		case errors.Is(err, stream.ErrWALRemoved):
			err = f.walGone(ctx, err)
			if errors.Is(err, errCopyInstead) || errors.Is(err, errTooLate) {
				return err
			}
		case errors.Is(err, stream.ErrSegment) && f.st.Until == 0 && f.cluster.IsLeader(): // pg_resetwal --wal-segsize
			err = f.beginAnew(ctx, err.Error(), err)
		default:
			err = nextStep(err)
		}
		if err != nil {
			f.set(StateStopped, err.Error())
			f.log.Error("could not stream from the primary", "error", err, "retry_in", wait)
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(wait):
		}
	}
}

// slotGone makes the slot anew: a standby that was promoted never had it, the leader drops those of nodes that are away, the server gives up one that keeps too much
// WAL, and a node that was recovered under a name of its own has none yet. What the server has removed, if it has, is told when it is asked for: no WAL is passed over.
func (f *feed) slotGone(ctx context.Context, reason error) (again bool, err error) {
	promoted := f.receiver.Status().Server.Timeline > f.st.Timeline || f.copied(f.st.Branch, f.applied(f.st.Branch))
	f.log.Warn("recreating the replication slot", "slot", f.st.Slot, "error", reason)
	var errs []error
	if !promoted { // what the primary no longer has, the others have; some of them may be gone
		for _, address := range peer.Others(f.cluster) {
			err := f.fillFrom(ctx, address, false)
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

// errCopyInstead says that a branch can't be forked here, for want of WAL, but that another node has it.
var errCopyInstead = errors.New("the lineage is copied from another node")

// walGone looks elsewhere for WAL that the primary no longer has. Where nobody has it there is a hole: the leader begins a new history, and what was received before
// stays as it is.
func (f *feed) walGone(ctx context.Context, reason error) error {
	before := f.spool.Durable()
	fillErr := f.fill(ctx)
	storeErr := f.fillFromStore(ctx)
	p, _ := f.store.Progress(f.st.Branch)
	switch now := f.spool.Durable(); {
	case now > before:
		f.log.Info("found WAL that the primary no longer has", "from", before, "to", now)
		return nil
	case f.st.Until != 0:
		return errCopyInstead
	case !f.st.Imported && p.Consistent == 0: // nothing can be read of it yet
		return fmt.Errorf("%w: %w", errTooLate, reason)
	case !f.cluster.IsLeader():
		return reason
	case fillErr != nil || storeErr != nil:
		return fmt.Errorf("%w; could not check the other nodes or the object store for it: %w", reason, errors.Join(fillErr, storeErr))
	case f.applied(f.st.Branch) < now:
		return reason // what is here is ingested first
	}
	hole := fmt.Sprintf("WAL of timeline %d from %s on is missing: the primary has removed it, and neither another node nor the object store has it", f.st.Timeline, before)
	return f.beginAnew(ctx, hole, reason)
}

// fillFromStore takes WAL into the spool that the store has.
func (f *feed) fillFromStore(ctx context.Context) error {
	if f.opt.Objects == nil {
		return nil
	}
	at := f.spool.Durable()
	if at == 0 {
		at = f.first
	}
	inv, err := archive.List(ctx, f.opt.Objects, f.st.archiveID())
	if err != nil {
		return err
	}
	end := inv.End(f.st.History, f.spool.SegmentSize().Floor(at))
	src := archive.NewSource(ctx, f.opt.Objects, inv, f.st.History, f.opt.Pack)
	defer src.Close()
	for buf := make([]byte, 1<<20); at < end; {
		n, err := src.ReadWAL(buf[:min(uint64(len(buf)), uint64(end-at))], at)
		if err != nil {
			return err
		}
		if err := f.spool.Append(at, buf[:n]); err != nil {
			return err
		}
		at += pg.LSN(n)
	}
	_, err = f.spool.Sync()
	return err
}
