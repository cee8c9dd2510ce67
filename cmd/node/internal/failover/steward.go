package failover

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/backup"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/mountmode"
	"everpage/cmd/internal/shutdownfiles"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// This file has the periodic duties for a source whose primary "everpage primary" runs.

const (
	stewardEvery   = time.Second
	stewardSubject = "maintain the quorum and the leases of everpage primary"
)

func (c *Coordinator) runSteward(ctx context.Context) {
	hasWork := func(s *cluster.State) bool {
		p := s.Primary
		return s.TakeOvers.Unattended != 0 || p.Recovery != nil || len(p.Retained) > 0 || slices.ContainsFunc(s.Leases, isDisposable)
	}
	var captured string // the configuration for which a capture was last asked
	for {
		s, err := c.cluster.Until(ctx, hasWork)
		if err != nil {
			return
		}
		if now := configurationOf(s); now != captured { // restores get that, and so does a recovery without a store key
			captured = now
			c.follow.Config.Trigger()
		}
		err = c.settleQuorum(ctx)
		if c.cluster.IsLeader() {
			err = errors.Join(err, c.advanceRecovery(ctx), c.changeQuorum(ctx), c.endLeases(ctx, isOfReplaced), c.releaseDirectories(ctx))
		}
		c.opt.Duties.Report(duty.Maintain, stewardSubject, err)
		if retry.Sleep(ctx, retry.UntilTick(stewardEvery)) != nil {
			return
		}
	}
}

// proposeUnlessOutdated is for a command that is decided again if the state has changed meanwhile.
func (c *Coordinator) proposeUnlessOutdated(ctx context.Context, cmd command.Command) error {
	_, err := c.cluster.Propose(ctx, cmd)
	if rejected, ok := errors.AsType[*cluster.RejectedError](err); ok && !rejected.Never {
		return nil
	}
	return err
}

func isDisposable(l fsm.Lease) bool { return mountmode.IsDisposableID(l.Mount.ID) }

// IsReplacedMount reports whether a mount is a replaced directory of "everpage primary", which gets no lease.
func IsReplacedMount(s *cluster.State, mountID string) bool {
	return mountmode.IsDisposableID(mountID) && fsm.StandingOf(s, shutdownfiles.TakeOverID(mountID)) == fsm.DirectoryReplaced
}

func isOfReplaced(s *cluster.State, l fsm.Lease) bool { return IsReplacedMount(s, l.Mount.ID) }

func (c *Coordinator) endLeases(ctx context.Context, isUnused func(*cluster.State, fsm.Lease) bool) error {
	s := c.cluster.State()
	var unused []uint64
	for _, l := range s.Leases {
		if isUnused(s, l) {
			unused = append(unused, l.Number)
		}
	}
	if len(unused) == 0 {
		return nil
	}
	_, err := c.cluster.Propose(ctx, &command.EndLeases{Leases: unused})
	return err
}

// releaseDirectories lets the agents delete their replaced directories, once a recovery from the object store would reach main.
// Other duties report a store that is down.
func (c *Coordinator) releaseDirectories(ctx context.Context) error {
	s := c.cluster.State()
	if len(s.Primary.Retained) == 0 || c.opt.Objects == nil {
		return nil
	}
	if !c.reachesMain(s) {
		c.follow.Archiver.Hurry()
		return nil
	}
	waiting, cancel := context.WithTimeout(ctx, stewardEvery)
	defer cancel()
	if c.opt.Objects.AwaitTakeOvers(waiting, s.TakeOvers.Epoch) != nil {
		return nil
	}
	return c.proposeUnlessOutdated(ctx, &command.ReleaseDirectories{Sender: s.Follow.Sender})
}

// reachesMain reports whether the archive leads from the last lineage that has layers to the fork of main.
func (c *Coordinator) reachesMain(s *cluster.State) bool {
	for _, b := range slices.Backward(s.Line(s.Main)) {
		if layers, _ := s.BackedUp(b.Number); layers != 0 || b.Parent == 0 {
			return true
		}
		if !backup.ReachesFork(c.follow.Archiver.End(b.Parent), b.Fork) {
			return false
		}
	}
	return true
}
