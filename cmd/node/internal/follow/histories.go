package follow

import (
	"context"
	"errors"
	"fmt"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/advice"
	"everpage/cmd/node/internal/succession"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file starts a new history automatically when the primary's WAL has a gap or a new segment size. The old history
// is kept. Only the leader does this, and only for the same server; any other server must be attached by the user.

// historyThrottle limits the rate of automatic new histories. Only the receiving goroutine uses it, and Run while
// there is none.
type historyThrottle struct {
	last   time.Time
	streak int // consecutive starts, each within an hour of the previous one
}

// wait returns the delay before the next history may start. A server that removes WAL faster than it is received must
// not be copied continuously.
func (a *historyThrottle) wait(now time.Time) time.Duration {
	if a.streak == 0 || now.Sub(a.last) > time.Hour {
		return 0
	}
	return max(0, a.last.Add(restartWait(manyRestarts+a.streak-1)).Sub(now))
}

func (a *historyThrottle) began(now time.Time) {
	if now.Sub(a.last) > time.Hour {
		a.streak = 0
	}
	a.last, a.streak = now, a.streak+1
}

// restartHistory starts a new history of the current primary. reason is the error that ended the old history, and is
// wrapped in the result if no new one can start.
func (f *feed) restartHistory(ctx context.Context, hole string, reason error) error {
	st := f.st
	if st.Kind == pg.KindReplay {
		return fmt.Errorf("%w; this backup cannot continue the history: import an earlier one, or use a new source", reason)
	}
	if wait := f.throttle.wait(time.Now()); wait > 0 {
		return fmt.Errorf("%w; a new history was started recently, so the next one starts in %s: "+
			"increase max_slot_wal_keep_size on the primary, or reduce its write load; "+
			`to start it now, run "everpage attach CONNINFO --new-history"`, reason, wait.Round(time.Second))
	}
	found, err := f.admission.examine(ctx, st.Conninfo)
	if err != nil {
		return errors.Join(reason, err)
	}
	server := found.server()
	if server.SystemID != st.SystemIdentifier || server.Major != st.Major || server.Timeline < st.Newest {
		return withAttachHint(f.cluster.State(), reason)
	}
	if found.verdict != succession.Follow && !server.InRecovery {
		return errors.Join(reason, found.judgment)
	}
	if err := f.checkSpace(ctx, st.Conninfo); err != nil {
		return fmt.Errorf("%w; could not start a new history: %w", reason, err)
	}
	slots, err := f.slots.all()
	if err != nil {
		return err
	}
	f.status.warn(hole + "; starting a new history with a base backup and keeping the old one")
	// The command cancels ctx when it is applied, so it needs its own context.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), detachTimeout)
	defer cancel()
	_, err = f.cluster.Propose(ctx, &command.BeginHistory{
		Attach:   attachCommand(st.Conninfo, found.where, st.Kind, server, f.cluster.ID(), slots),
		Timeline: server.Timeline, Reason: hole, Epoch: f.cluster.State().Follow.Epoch, Succession: found.succession(),
	})
	if err == nil {
		f.throttle.began(time.Now())
	} else if _, ok := errors.AsType[*cluster.RejectedError](err); !ok {
		return errors.Join(reason, err)
	}
	return nil
}

// checkSpace fails if another base backup would exceed the free disk space or the disk budget.
func (f *feed) checkSpace(ctx context.Context, conninfo string) error {
	plan, err := stream.Preflight(ctx, stream.PlanOptions{Connector: f.opt.Connector, Conninfo: conninfo, Cluster: f.opt.SlotOwner, Node: f.opt.Node})
	if err != nil {
		return err
	}
	need := plan.DatabaseBytes
	if need < 0 { // the role may not read the database sizes
		need = int64(f.store.Stats().DiskBytes)
	}
	free, err := disk.Free(f.opt.Data)
	if err != nil {
		return err
	}
	if need += int64(f.opt.spoolKeep()); int64(free) < need {
		return fmt.Errorf("only %s free in %s, but up to %s may be needed; "+
			`free disk space, or delete an older history (see "everpage history list")`, pg.PrettySize(free), f.opt.Data, pg.PrettySize(need))
	}
	if f.opt.Room == nil {
		return nil
	}
	if free, err = f.opt.Room(ctx); err == nil && int64(free) < need {
		err = fmt.Errorf("--disk-budget leaves %s, but up to %s may be needed; "+
			`start the node with a larger --disk-budget, or run "everpage attach CONNINFO --new-history" to start the history anyway`,
			pg.PrettySize(free), pg.PrettySize(need))
	}
	return err
}

// withAttachHint adds the applicable attach command to the error for a rejected server.
func withAttachHint(s *cluster.State, err error) error {
	if errors.Is(err, stream.ErrSystem) {
		return fmt.Errorf("%w\nIf an empty server has taken the place of a lost primary, stop it and restore the primary, as \"everpage doctor\" describes. "+
			"If this is the correct server, run \"everpage attach CONNINFO\" to start a new history; the old one is kept", err)
	}
	if errors.Is(err, stream.ErrMajor) || errors.Is(err, stream.ErrSegment) {
		return fmt.Errorf("%w\nIf this is the correct server, run \"everpage attach CONNINFO\" to start a new history; the old one is kept", err)
	}
	if isOutdatedServer(err) {
		return fmt.Errorf("%w; %s", err, outdatedRemedy(s))
	}
	return err
}

// isOutdatedServer reports whether a server was rejected because it lacks WAL that the nodes have.
func isOutdatedServer(err error) bool {
	return errors.Is(err, stream.ErrTimeline) || errors.Is(err, stream.ErrBehind) || errors.Is(err, stream.ErrDiverged)
}

// outdatedRemedy is the advice for such a server.
func outdatedRemedy(s *cluster.State) string {
	const deliberate = `if it was set back on purpose, and is to go on without the nodes' later commits, run "everpage attach CONNINFO --new-history", ` +
		"which keeps the present history"
	if s.Follow.Kind != pg.KindPrimary { // the primary has those commits too, and cannot be taken over from here
		return deliberate
	}
	var setup advice.Setup
	for _, l := range s.Leases {
		if l.Mount.KeepsLimit && fsm.OnFollowedTimeline(s, l.Mount.Mount, l.Branch) {
			setup.Limit = l.Mount.LimitBytes
		}
	}
	return advice.For(advice.Facts{OnlyNodes: true}, setup) + "; " + deliberate
}
