package rpc

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strings"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/shutdownfiles"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/succession"
	"everpage/cmd/node/internal/survey"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file has what the lead does for a source whose primary "everpage primary" runs.

const (
	stewardEvery   = time.Second
	stewardSubject = "maintain the quorum and the leases of everpage primary"
)

// steward changes the quorum as nodes come and go, ends the leases of replaced directories, and has a stranded primary replaced.
type steward struct {
	n       *Services
	catchUp catchUp
}

// catchUp follows one change of the quorum. The server's processes apply a setting one after another, so the position is
// read a whole round after the setting was first seen.
type catchUp struct {
	command.SettleQuorum
	seen     bool
	position pg.LSN // the former quorums have confirmed no commit after it
}

func (w *steward) run(ctx context.Context) {
	c := w.n.cluster
	for {
		if _, err := c.Until(ctx, func(s *cluster.State) bool {
			return s.TakeOvers.Unattended != 0 || slices.ContainsFunc(s.Leases, isDisposable)
		}); err != nil {
			return
		}
		var err error
		if c.IsLeader() {
			err = errors.Join(w.endLeases(ctx), w.keepQuorum(ctx), w.replaceStranded(ctx))
		}
		w.n.opt.Duties.Report(duty.Maintain, stewardSubject, err)
		if retry.Sleep(ctx, retry.UntilTick(stewardEvery)) != nil {
			return
		}
	}
}

func isDisposable(l fsm.Lease) bool { return strings.HasPrefix(l.Mount.ID, pageapi.DisposableMount) }

// isDisposedOf reports whether a mount is a replaced directory of "everpage primary", which gets no lease.
func isDisposedOf(s *cluster.State, mountID string) bool {
	return strings.HasPrefix(mountID, pageapi.DisposableMount) && fsm.IsReplacedDirectory(s, shutdownfiles.TakeOverID(mountID))
}

func (w *steward) endLeases(ctx context.Context) error {
	s := w.n.cluster.State()
	var unused []uint64
	for _, l := range s.Leases {
		if isDisposedOf(s, l.Mount.ID) {
			unused = append(unused, l.Number)
		}
	}
	if len(unused) == 0 {
		return nil
	}
	_, err := w.n.cluster.Propose(ctx, &command.EndLeases{Leases: unused})
	return err
}

// hasRunningPrimary reports whether a copy holds the lock for the directory that the nodes follow.
func (w *steward) hasRunningPrimary(s *cluster.State) bool {
	return fsm.IsPrimaryDirectory(s, s.Primary.Lock.Directory) && s.TakeOvers.Pending.ID == "" && w.n.lock.expired(s) == 0
}

// keepQuorum begins no change without a holder, because a take-over would then need both quorums for nothing.
func (w *steward) keepQuorum(ctx context.Context) error {
	s := w.n.cluster.State()
	if !w.hasRunningPrimary(s) {
		return nil
	}
	if next := w.n.nextQuorum(s); !slices.Equal(next, s.Primary.Quorum) && succession.HasMajority(next, w.n.isAlive) {
		w.n.opt.Log.Info("changing the quorum of the primary", "from", s.Primary.Quorum.Setting(), "to", next.Setting())
		_, err := w.n.cluster.Propose(ctx, &command.ChangeQuorum{Timeline: s.TakeOvers.Timeline, Quorum: next})
		return err
	}
	if len(s.Primary.Former) == 0 || !w.hasCaughtUp(ctx, s) {
		return nil
	}
	_, err := w.n.cluster.Propose(ctx, &w.catchUp.SettleQuorum)
	w.catchUp = catchUp{}
	return err
}

// hasCaughtUp reports whether a majority of the quorum has all commits that the former ones have confirmed.
func (w *steward) hasCaughtUp(ctx context.Context, s *cluster.State) bool {
	change := command.SettleQuorum{Timeline: s.TakeOvers.Timeline, Quorum: s.Primary.Quorum, Former: len(s.Primary.Former)}
	if known := w.catchUp; known.Timeline != change.Timeline || known.Former != change.Former || !slices.Equal(known.Quorum, change.Quorum) {
		w.catchUp = catchUp{SettleQuorum: change}
	}
	setting, position, err := w.n.follow.ProbeSetting(ctx)
	switch {
	case err != nil || setting != change.Quorum.Setting():
		w.catchUp = catchUp{SettleQuorum: change}
		return false
	case !w.catchUp.seen:
		w.catchUp.seen = true
		return false
	case w.catchUp.position == 0:
		w.catchUp.position = position
	}
	reports := w.n.peers.Progress(ctx, w.n.cluster)
	having := survey.Peers(w.n.cluster).With(reports, s.Main).DurableUpTo(w.catchUp.position)
	own := w.n.follow.Status()
	return s.Phase() == fsm.Following && succession.HasMajority(change.Quorum, func(m command.Member) bool {
		if m.ID == w.n.cluster.ID() {
			return own.Durable >= w.catchUp.position
		}
		return slices.ContainsFunc(having, func(h survey.Holder) bool { return h.ID == m.ID })
	})
}

// replaceStranded orders a planned failover once a new history has begun, to which the primary's mount cannot evict.
func (w *steward) replaceStranded(ctx context.Context) error {
	s := w.n.cluster.State()
	mount := mountedPrimaryOf(s)
	if !w.hasRunningPrimary(s) || !mount.IsMount() || s.SameHistory(mount.Branch, s.Main) || s.Primary.Order.ID != "" {
		return nil
	}
	if w.n.checkUnattended(s, w.n.isAlive) != nil {
		return nil
	}
	w.n.opt.Log.Warn("ordering a failover, because the primary cannot evict pages since a new history has begun")
	_, err := w.n.cluster.Propose(ctx, &command.SetOrder{Order: command.Order{ID: rand.Text()}, Epoch: s.TakeOvers.Epoch})
	return err
}
