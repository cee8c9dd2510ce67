package follow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"everpage/backup/archive"
	"everpage/cluster"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/host"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/slotkeeper"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file archives WAL and advances the hold slot, which makes the primary retain WAL until it is archived. Every
// node has an archiver for each open spool. Only the leader runs them, and the others help it (see archivehelp.go). The
// hold slot is never advanced beyond the archive, except during a base backup (see backupstream.go).
//
// Archiver.mu guards only the map. holdKeeper.mu is held during calls to the primary; the two are never held together.

// Archiver uploads the WAL of the open spools to the object store.
type Archiver struct {
	env
	inUse  func() uint32 // returns the lineage that is being followed
	status *reporter
	host   *host.Host
	keeper *slotkeeper.Keeper
	hold   atomic.Pointer[holdKeeper] // of the latest call of run

	mu sync.Mutex
	by map[uint32]*archive.Archiver // by lineage
}

// register completes opt, creates the archiver of a lineage, and lists it until unregister is called.
func (x *Archiver) register(st target, opt archive.Options) (_ *archive.Archiver, unregister func()) {
	opt.Store, opt.ID, opt.History = x.opt.Confirmed, st.archiveID(), st.History
	opt.Every, opt.Log, opt.Dir = x.opt.ArchiveEvery, x.log, x.opt.Pack
	opt.HeldBack = shortBatch + longBatch // by this node and by those above it
	x.mu.Lock()
	defer x.mu.Unlock()
	x.by[st.Branch] = archive.New(opt)
	return x.by[st.Branch], func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.by, st.Branch)
	}
}

// StatusOf returns the state of a lineage's archiver, if it has one. It is current only on the leader. Missing WAL that
// uploaded pages have made unnecessary for a recovery is not a gap.
func (x *Archiver) StatusOf(branch uint32) (st archive.Status, ok bool) {
	x.mu.Lock()
	a := x.by[branch]
	x.mu.Unlock()
	if a == nil {
		return st, false
	}
	a.ForgetGapsBefore(x.recoveryStart(branch))
	return a.Status(), true
}

// Status returns the state of archiving for the lineage that is being followed. ok is false if it has no archiver.
func (x *Archiver) Status() (st archive.Status, ok bool) {
	st, ok = x.StatusOf(x.inUse())
	if ok && !x.cluster.IsLeader() && !errors.Is(st.Err, archive.ErrDiverged) { // stale since this node was the leader
		st.Durable, st.Gaps, st.Err = st.End, nil, nil
	}
	return st, ok
}

// End returns the end of a lineage's WAL in the object store, as far as recovery can replay it, or 0 if that is
// unknown. A lineage that has expired, or is not an ancestor of main and has no archiver, gets no more WAL, and the
// result is the maximum LSN.
func (x *Archiver) End(branch uint32) pg.LSN {
	s := x.cluster.State()
	if s.Horizon(branch).Expired {
		return ^pg.LSN(0)
	}
	if st, ok := x.StatusOf(branch); ok {
		return st.End
	}
	using := x.inUse()
	_, isAncestor := s.MainLeft(branch)
	abandoned := !isAncestor && branch < s.Main
	if using != 0 && s.Branch(branch) != nil && s.Branch(using) != nil && (abandoned || !s.SameHistory(branch, using)) {
		return ^pg.LSN(0)
	}
	st, _ := x.StatusOf(using)
	return st.End
}

// Hurry archives the received WAL without waiting for the next interval.
func (x *Archiver) Hurry() {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, a := range x.by {
		a.Hurry()
	}
}

// trimLimit returns the LSN up to which archiving permits trimming the spool. A node that is not the leader retains the
// WAL that a recovery would need, unless Follower.retainedWAL exempts it.
func (x *Archiver) trimLimit(branch uint32) pg.LSN {
	if !x.opt.archives() {
		return ^pg.LSN(0)
	}
	st, _ := x.Status()
	if x.cluster.IsLeader() {
		return st.End
	}
	return max(st.End, x.recoveryStart(branch))
}

// recoveryStart returns the LSN of a lineage's latest metadata backup, from which recovery replays WAL.
func (x *Archiver) recoveryStart(branch uint32) pg.LSN {
	m, _ := x.cluster.State().Manifest(branch, placement.Metadata)
	return m.LSN
}

// leadEvery is the interval between checks for leadership.
const leadEvery = time.Second

// run archives a spool and advances the hold slot until ctx ends or the spool fails. An object store that is
// unreachable or has diverged is reported in the status, and does not stop streaming.
func (x *Archiver) run(ctx context.Context, st target, spool *wal.Spool) error {
	if x.opt.Objects == nil {
		return nil
	}
	slot, err := stream.HoldSlot(x.opt.SlotOwner)
	if err != nil {
		return err
	}
	hold := &holdKeeper{conninfo: st.Conninfo, slot: slot, identity: st.identity(), connector: x.opt.Connector, keeper: x.keeper}
	x.hold.Store(hold)
	defer x.hold.CompareAndSwap(hold, nil)
	a, unregister := x.register(st, archive.Options{
		Advance: func(ctx context.Context, end pg.LSN) error {
			// A fenced primary may be silent, and its successor waits for the archive. A sender learns the position with each heartbeat.
			if st.TakeOver != "" || st.Sender != "" {
				return nil
			}
			return hold.advance(ctx, holdPosition(spool.DurableWAL(), spool.SegmentSize(), spool.Durable(), end))
		},
		Helpers: x.helpers,
		Delegate: func(ctx context.Context, address string, start pg.LSN, await func() error) (int64, error) {
			return x.peers.ArchiveSegment(ctx, address, st.Branch, st.Timeline, start, await)
		},
		FromPeers: func(ctx context.Context, from, to pg.LSN) (wal.Source, func(), error) {
			return x.walFromPeers(ctx, st, from, to)
		},
	})
	defer unregister()
	err = whileLeading(ctx, x.cluster, func(ctx context.Context) error {
		ctx, cancel := context.WithCancel(ctx)
		var retrying sync.WaitGroup
		retrying.Go(func() { hold.retry(ctx) })
		defer retrying.Wait()
		defer cancel()
		return a.Run(ctx, spool)
	})
	if errors.Is(err, archive.ErrDiverged) {
		x.status.warn("no backup is being made: " + err.Error())
		<-ctx.Done()
		return context.Cause(ctx)
	}
	return err
}

// whileLeading runs fn whenever this node is the leader, until ctx ends or fn returns for a reason other than lost
// leadership.
func whileLeading(ctx context.Context, c *cluster.Cluster, fn func(context.Context) error) error {
	for ctx.Err() == nil {
		if c.IsLeader() {
			leading, stop := cancelUnless(ctx, leadEvery, func(context.Context) bool { return c.IsLeader() })
			err := fn(leading)
			lost := leading.Err() != nil && ctx.Err() == nil
			stop()
			if !lost {
				return err
			}
		}
		_ = retry.Sleep(ctx, retry.UntilTick(leadEvery)) // the loop ends with ctx
	}
	return context.Cause(ctx)
}

// startTail archives the rest of a tail in the background, until end is called. archived returns the LSN up to which
// its spool may be trimmed.
func (x *Archiver) startTail(ctx context.Context, st target, spool *wal.Spool) (archived func() pg.LSN, end func()) {
	if x.opt.ReadOnly || x.cluster.State().Horizon(st.Branch).Expired {
		return func() pg.LSN { return ^pg.LSN(0) }, func() {}
	}
	if x.opt.Objects == nil {
		return func() pg.LSN { return x.trimLimit(st.Branch) }, func() {}
	}
	a, unregister := x.register(st, archive.Options{})
	ctx, cancel := context.WithCancel(ctx)
	var archiving sync.WaitGroup
	archiving.Go(func() {
		defer unregister()
		if err := whileLeading(ctx, x.cluster, func(ctx context.Context) error { return a.Run(ctx, spool) }); err != nil && ctx.Err() == nil {
			x.status.warn("could not archive the WAL of an old timeline: " + err.Error())
		}
	})
	archived = func() pg.LSN {
		if x.cluster.IsLeader() {
			return a.Status().End
		}
		return x.recoveryStart(st.Branch) // the next leader may lack the WAL after this
	}
	return archived, func() { cancel(); archiving.Wait() }
}

// walFromPeers reads WAL from another node's spool. Every node retains the WAL that the object store lacks.
func (x *Archiver) walFromPeers(ctx context.Context, st target, from, to pg.LSN) (wal.Source, func(), error) {
	if len(peer.Others(x.cluster)) == 0 {
		return nil, nil, archive.ErrNowhere
	}
	src, done, err := x.openOnPeer(ctx, st.Branch, st.Timeline, from, to)
	if err != nil {
		return nil, nil, err
	}
	x.log.Info("archiving WAL received from another node", "from", from, "to", to)
	return src, done, nil
}

// reportTails reports the archivers of the timelines that the primary has left.
func (x *Archiver) reportTails() {
	x.mu.Lock()
	archivers := maps.Clone(x.by)
	x.mu.Unlock()
	running := map[string]bool{}
	for branch, a := range archivers {
		if branch != x.inUse() && x.cluster.IsLeader() {
			subject := fmt.Sprint("lineage ", branch)
			running[subject] = true
			x.opt.Duties.Report(duty.ArchiveOld, subject, a.Status().Err)
		}
	}
	x.opt.Duties.Retain(duty.ArchiveOld, func(subject string) bool { return running[subject] })
}

// HoldError returns the reason why the hold slot cannot be advanced although the primary is streaming, or nil.
func (x *Archiver) HoldError() error {
	if k := x.hold.Load(); x.status.streaming() && k != nil {
		if err := k.failure.Load(); err != nil {
			return *err
		}
	}
	return nil
}

const (
	holdTimeout = 10 * time.Second
	holdRetry   = 10 * time.Second
)

// holdKeeper advances the hold slot to the end of the archive.
type holdKeeper struct {
	conninfo, slot string
	identity       stream.ServerIdentity
	connector      stream.Connector
	keeper         *slotkeeper.Keeper
	failure        atomic.Pointer[error] // of the last attempt; nil if it succeeded

	mu      retry.Mutex
	end     pg.LSN // the highest position requested
	retryAt time.Time
}

// holdPause returns for how long no attempt follows one that has failed, so that a silent primary does not delay archiving.
// One that is restarting refuses at once, and retains WAL until the next attempt.
func holdPause(err error, took time.Duration) time.Duration {
	if stream.Passing(err) {
		return min(10*took, holdRetry)
	}
	return holdRetry
}

// advance lets the primary remove the WAL before end, unless the last failure is too recent.
func (k *holdKeeper) advance(ctx context.Context, end pg.LSN) error {
	k.mu.Lock() // end must be recorded even if ctx is done; holdTimeout limits the wait
	defer k.mu.Unlock()
	k.end = max(k.end, end)
	if time.Now().Before(k.retryAt) {
		return nil // the last failure stands
	}
	ctx, cancel := context.WithTimeout(ctx, holdTimeout)
	defer cancel()
	began := time.Now()
	err := k.move(ctx, k.end)
	if err != nil {
		k.retryAt = time.Now().Add(holdPause(err, time.Since(began)))
		k.failure.Store(&err)
	} else {
		k.failure.Store(nil)
	}
	return err
}

// retry repeats a failed advance until ctx ends. While the primary is idle, the archiver would not call it again.
func (k *holdKeeper) retry(ctx context.Context) {
	for retry.Sleep(ctx, retry.UntilTick(time.Second)) == nil {
		if k.failure.Load() != nil {
			_ = k.advance(ctx, 0) // kept in failure
		}
	}
}

// move keeps no session open: one would block a smart shutdown, and the use of its database as a template.
func (k *holdKeeper) move(ctx context.Context, end pg.LSN) error {
	if k.identity.Kind == pg.KindReplay { // it has no hold slot
		return nil
	}
	c, err := k.connector.ConnectOne(ctx, k.conninfo, stream.SQL, "everpage hold", k.identity)
	if err != nil {
		return err
	}
	err = stream.AdvanceSlot(ctx, c, k.slot, end)
	c.Close()
	if errors.Is(err, stream.ErrSlotMissing) || errors.Is(err, stream.ErrSlotLost) {
		// The earlier WAL is in the object store or a spool, so a new slot suffices.
		return k.keeper.Ensure(ctx, k.conninfo, k.identity, k.slot)
	}
	return err
}
