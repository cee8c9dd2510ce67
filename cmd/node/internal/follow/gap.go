package follow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"everpage/cluster/placement"
	"everpage/cmd/internal/restorecmd"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// This file handles a gap, which is WAL that the primary has removed before this node received it, and runs
// Options.RestoreCommand. Nodes without a command get the WAL from those that have one.

// restoreState is the state of a feed's restore command.
type restoreState struct {
	running retry.Mutex   // serializes attempts; taken before any other mutex
	hole    atomic.Uint64 // the position at which the last attempt found WAL missing, or 0
}

// inGap reports whether the last attempt to stream failed because the primary has removed the WAL.
func (f *feed) inGap() bool { return errors.Is(f.receiver.Status().Err, stream.ErrWALRemoved) }

// Gap reports whether the primary has removed WAL that this node needs, and whether its restore command may have it.
func (f *Follower) Gap() (open, mayRestore bool) {
	w := f.feeding.Load()
	receives := w != nil && w.usesPrimary() // otherwise the receiver's error is stale
	return receives && w.inGap(), f.opt.RestoreCommand != "" && (w == nil || !w.atHole())
}

func (f *feed) atHole() bool { return pg.LSN(f.restoring.hole.Load()) == f.position() }

// earlySearches is how many of a feed's first searches may stay undecided without being a failure. After an attach, all
// nodes reopen their spools at once, so the leader may need a second search, and the others wait for its verdict.
const earlySearches = 2

// closeGap searches for WAL that the primary has removed, and acts on the verdict. reason is the primary's error.
func (f *feed) closeGap(ctx context.Context, reason error) error {
	refused := f.receiver.Status().Written // not the spool's end, which an exchange may have moved since
	s := survey.Survey{Need: survey.Gap, Began: refused, Peers: f.askPeers(ctx, f.st.Branch)}
	verdict := f.search(ctx, &s, f.restore)
	f.gapSearches++
	if err := f.checkLayersAhead(s, verdict); err != nil {
		return fmt.Errorf("%w; %w", reason, err)
	}
	switch verdict.Action {
	case survey.Found:
		f.log.Info("found WAL that the primary no longer has", "from", refused, "to", s.Self.Spooled)
		return nil
	case survey.AwaitPeer:
		f.status.set(stateWaiting, fmt.Sprintf("%v; waiting for the restore command of node %s", reason, verdict.Peer.Name))
		return nil
	case survey.RepeatBackup:
		return fmt.Errorf("%w: %w", errBackupWALRemoved, reason)
	case survey.Gone:
		hole := fmt.Sprintf("WAL of timeline %d from %s on is missing: the primary has removed it, "+
			"and neither another node nor the object store has it", f.st.Timeline, s.Self.From)
		return f.restartHistory(ctx, hole, reason)
	}
	if verdict.Obstacle != nil {
		reason = fmt.Errorf("%w; %w", reason, verdict.Obstacle)
	}
	if f.gapSearches <= earlySearches && len(s.Peers) > 0 && s.Restore.Err == nil {
		f.status.set(stateWaiting, reason.Error())
		return nil
	}
	return reason
}

// checkLayersAhead fails if the WAL is nowhere, but the backup has gone on without this node, as when a source's only
// host was set back. A new history would leave the later commits and kept points unreadable.
func (f *feed) checkLayersAhead(s survey.Survey, verdict survey.Choice) error {
	// The search for an ancestor's WAL never ends in Gone.
	alone := len(s.Peers) == 0 && s.Archive.Outcome == survey.Exhausted && s.Restore.Outcome == survey.Exhausted
	nowhere := verdict.Action == survey.Gone || (verdict.Action == survey.Wait && alone)
	backup, _ := f.cluster.State().Manifest(f.st.Branch, placement.Metadata)
	progress, _ := f.store.Progress(f.st.Branch)
	if !nowhere || backup.LSN <= max(s.Self.End(), progress.Resume) {
		return nil
	}
	return fmt.Errorf("lineage %d has lost its last replica of the history from %s to %s, but the object store has it: "+
		`run "everpage backup now", stop all nodes and move their data directories aside; then start one with --recover, and let the others join`,
		f.st.Branch, s.Self.End(), backup.LSN)
}

// peerInGap reports whether a peer is in a gap at a position in [from, to).
func (f *feed) peerInGap(ctx context.Context, from, to pg.LSN) bool {
	return f.askPeers(ctx, f.st.Branch).AnyInGap(from, to)
}

// watchPeerGaps makes the leader stream from the primary while a peer is in a gap. Only the leader starts a new
// history, and it must meet the gap itself, because a peer's report may be stale.
func (f *feed) watchPeerGaps(ctx context.Context) error {
	defer f.host.ChecksGap.Store(false)
	for c := f.cluster; retry.Sleep(ctx, retry.UntilTick(f.opt.Duties.Scale(refusedWait))) == nil; {
		f.host.ChecksGap.Store(c.IsLeader() && !f.host.Chosen(c.State(), c.ID()) && f.peerInGap(ctx, 0, ^pg.LSN(0)))
	}
	return context.Cause(ctx)
}

// restoreForPeers runs the command on a node that streams from its peers, and therefore never meets the gap itself.
func (f *feed) restoreForPeers(ctx context.Context) error {
	const subject = "restore WAL that the primary has removed"
	defer f.opt.Duties.Forget(duty.Maintain, subject)
	for retry.Sleep(ctx, f.opt.Duties.Scale(refusedWait)) == nil {
		s := survey.Survey{Need: survey.PeerGap, Began: f.spool.Durable()}
		if !f.host.StreamsDirectly() {
			s.Peers = f.askPeers(ctx, f.st.Branch)
			f.search(ctx, &s, f.restore)
		}
		if s.Restore.Outcome != survey.Untried {
			f.opt.Duties.Report(duty.Maintain, subject, s.Restore.Err)
		} else {
			f.opt.Duties.Forget(duty.Maintain, subject)
		}
	}
	return context.Cause(ctx)
}

// restore extends the spool from the user's archive. A hole is not an error. Clients see the error, so the command's
// output, which may contain credentials, goes only to the log.
func (f *feed) restore(ctx context.Context) survey.Attempt {
	if f.opt.RestoreCommand == "" {
		return survey.Attempt{Outcome: survey.Exhausted}
	}
	if err := f.restoring.running.LockContext(ctx); err != nil {
		return survey.Attempt{Outcome: survey.Inconclusive, Err: err}
	}
	defer f.restoring.running.Unlock()
	reached, err := f.appendRestored(ctx)
	if errors.Is(err, restorecmd.ErrMissing) {
		f.restoring.hole.Store(uint64(reached))
		if !f.atHole() { // the spool has grown from elsewhere
			return survey.Attempt{Outcome: survey.Inconclusive}
		}
		return survey.Attempt{Outcome: survey.Exhausted}
	}
	f.restoring.hole.Store(0)
	if e, ok := errors.AsType[*restorecmd.Error](err); ok {
		f.log.Error("the restore command failed", "file", e.File, "reason", e.Reason, "output", e.Output)
		err = fmt.Errorf("the restore command failed for %s: %s (its output is in the log of node %s)", e.File, e.Reason, f.opt.Node)
	}
	if err != nil {
		err = fmt.Errorf(`could not restore WAL from the archive: %w; correct that, or run "everpage attach CONNINFO --new-history"`, err)
	}
	return survey.Attempt{Outcome: survey.Inconclusive, Err: err}
}

// appendRestored appends records until the primary has the next one or the timeline ends, and returns their end. It
// validates them first, because invalid WAL would poison the spool.
func (f *feed) appendRestored(ctx context.Context) (valid pg.LSN, err error) {
	size, valid := f.spool.SegmentSize(), f.position()
	src := &gapSource{ctx: ctx, w: f.lineageWAL, start: size.Floor(valid)}
	defer src.close()
	if err := src.open(); err != nil {
		return valid, err
	}
	r, err := wal.NewReader(src, wal.ReaderOptions{
		SegmentSize: size, Major: f.st.Major, SystemID: f.st.SystemIdentifier, History: &f.st.History, Growing: true,
	})
	if err != nil {
		return valid, err
	}
	// Start before the gap, so that the first new record must link to the spool's last.
	r.Find(max(size.Floor(valid-1), cmp.Or(f.spool.First(), f.first)))
	for appended, paced := valid, valid; ; {
		rec, readErr := r.Next()
		if readErr == nil {
			valid = max(valid, rec.End)
		}
		done := readErr != nil || src.joined != 0 && rec.End > src.joined
		if valid > appended && (done || size.Floor(valid) > appended) {
			if err := src.appendUpTo(valid); err != nil {
				return valid, err
			}
			appended = valid
			if f.inGap() {
				f.status.set(stateCatching, fmt.Sprintf("restored WAL from the archive up to %s of %s", valid, src.end))
			}
			if uint64(valid-paced) >= min(f.opt.spoolKeep()/4, restoreWindow) {
				f.awaitConsumers(ctx, paced)
				paced = valid
			}
		}
		if errors.Is(readErr, wal.ErrMore) {
			return valid, nil
		} else if done {
			return valid, readErr
		}
	}
}

const (
	restoreWindow = 128 << 20        // restoring runs at most two windows ahead of ingest
	peerPatience  = 10 * time.Second // for each window, so that a stuck peer cannot stop the others
)

// awaitConsumers waits until ingest and the peers have reached an LSN. That bounds the spool during a long gap, and
// keeps it from being trimmed before the peers have fetched it.
func (f *feed) awaitConsumers(ctx context.Context, lsn pg.LSN) {
	for began := time.Now(); ; {
		p, _ := f.store.Progress(f.st.Branch)
		behind := p.Consistent != 0 && p.Readable < lsn || time.Since(began) < peerPatience && f.peerInGap(ctx, f.spool.First(), lsn)
		if !behind || retry.Sleep(ctx, 100*time.Millisecond) != nil {
			return
		}
	}
}
