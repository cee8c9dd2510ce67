package named

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/branchquorum"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	"everpage/wal/pg"
)

// This file has the leader's duties: ending epochs that cannot continue, releasing WAL, and deleting expired branches
// and stalled refreshes. The released LSN never decreases, and advances only as far as a majority of the replicas has
// stored.
//
// One goroutine owns the leader's state. Its timers restart with each change of leadership.

const (
	// abandonAfter is how long the SQL endpoint may be disconnected from all acceptors before the leader ends its
	// epoch.
	abandonAfter = 30 * time.Second
	// retireAfter is how long the SQL endpoint has to end an epoch whose acceptor is leaving. Unlike the leader, it can do
	// so with a clean shutdown, which keeps the unlogged rows.
	retireAfter = 30 * time.Second
	// absentAfter is how long WAL is retained for an unreachable node. After that, it must copy page versions when it
	// returns.
	absentAfter = time.Minute
	// The WAL of an open epoch is released in steps of releaseStep bytes. At most maxLag bytes are retained for a slow
	// node.
	releaseStep = 64 << 20
	maxLag      = 1 << 30
	// A branch's size is recorded again when it has grown by a quarter plus sizeStep.
	sizeStep = 1 << 20
)

// leader holds the state of Keeper.lead.
type leader struct {
	*Keeper
	since  time.Time              // when this node became the leader
	asked  time.Time              // when the last round started
	epochs map[uint64]epochTimers // of the open ones
	stalls stalls
	tasks  tasks
	failed error // the last failed proposal of the current round
}

type epochTimers struct {
	connected time.Time // when its SQL endpoint was last connected
	settled   time.Time // when none of its acceptors was last leaving
}

// lead runs the leader's duties whenever this node is the leader, until ctx ends.
func (k *Keeper) lead(ctx context.Context) {
	l := &leader{Keeper: k}
	defer l.tasks.running.Wait()
	k.watch(ctx, func(ctx context.Context, s *cluster.State) (again bool) {
		switch {
		case !k.cluster.IsLeader():
			l.since, l.epochs, l.stalls, l.failed = time.Time{}, nil, nil, nil
		case l.since.IsZero():
			l.since = time.Now()
			fallthrough
		case time.Since(l.asked) >= time.Second/2:
			l.asked, l.failed = time.Now(), nil
			l.duties(ctx, s)
		}
		k.opt.Duties.Report(duty.Maintain, "expiring branches and releasing their WAL", l.failed)
		return len(s.Named) > 0 || l.failed != nil
	})
}

func (l *leader) duties(ctx context.Context, s *cluster.State) {
	var active []uint32
	now := time.Now()
	l.failStalled(ctx, s, now)
	for _, b := range s.Named {
		if len(b.Epochs) > 0 {
			active = append(active, b.Number)
		}
		if l.outlived(b) && now.Sub(l.since) >= l.opt.Grace && !needed(s, b) {
			l.opt.Log.Info("deleting an expired branch", "name", b.Name)
			l.propose(ctx, b, &command.DropNamedBranch{Branch: b.Number})
		}
	}
	if len(active) == 0 {
		l.epochs = nil
		return
	}
	reports := l.askHosts(ctx, 0, active)
	epochs := map[uint64]epochTimers{}
	for _, number := range active {
		b := s.Named.Number(number)
		if e := b.Open(); e != nil {
			timers, known := l.epochs[e.ID]
			if !known || slices.ContainsFunc(e.Acceptors, func(node string) bool { return reports[node][number].Connected }) {
				timers.connected = now
			}
			if !known || !isRetiring(s, e) {
				timers.settled = now
			}
			epochs[e.ID] = timers
			if b.Expired(now.UnixMicro()) || timers.elapsed(now) || !canContinue(s, e) {
				l.tasks.start(ctx, number, func(ctx context.Context) {
					l.record(number, ending, fault{err: l.End(ctx, number, e.ID), epoch: e.ID})
				})
			}
		}
		if c := l.release(s, b, reports); c != nil {
			l.propose(ctx, b, c)
		}
	}
	l.epochs = epochs
}

func (t epochTimers) elapsed(now time.Time) bool {
	return now.Sub(t.connected) >= abandonAfter || now.Sub(t.settled) >= retireAfter
}

// canContinue reports whether an epoch is writable, and none of its acceptors was removed.
func canContinue(s *cluster.State, e *command.Epoch) bool {
	isRemoved := func(node string) bool { return s.Node(node) == nil }
	return branchquorum.Writable(e, s.WantReplicas()) && !slices.ContainsFunc(e.Acceptors, isRemoved)
}

// isRetiring reports whether an acceptor of an epoch is leaving the source.
func isRetiring(s *cluster.State, e *command.Epoch) bool {
	return slices.ContainsFunc(e.Acceptors, func(id string) bool { return isLeaving(s, id) })
}

func isLeaving(s *cluster.State, id string) bool {
	node := s.Node(id)
	return node != nil && node.State != command.Active
}

// outlived reports whether a branch expired at least a grace period ago.
func (l *leader) outlived(b *command.NamedBranch) bool {
	return b.ExpiresUS != 0 && l.opt.Journal.Outlived(b.Number, time.UnixMicro(b.CreatedUS), time.UnixMicro(b.ExpiresUS).Add(l.opt.Grace))
}

// release returns a command that releases the WAL that a majority of the replicas has stored and no other host is about
// to need, or nil if none is due.
func (l *leader) release(s *cluster.State, b *command.NamedBranch, reports map[string]map[uint32]peer.BranchReport) *command.ReleaseWAL {
	c := &command.ReleaseWAL{Branch: b.Number}
	var stored []pg.LSN
	for _, n := range s.Nodes {
		r, responded := reports[n.ID][b.Number]
		if alive, since := l.cluster.Alive(n.ID); !responded && (alive || time.Since(since) < absentAfter) {
			r.Stored = b.Released
		}
		if r.Stored != 0 {
			stored, c.Bytes = append(stored, r.Stored), max(c.Bytes, r.Bytes)
		}
	}
	safe := branchquorum.Reached(stored, s.WantReplicas())
	if safe == 0 {
		return nil
	}
	c.LSN = max(slices.Min(stored), safe-min(safe, maxLag), b.Released)
	first := b.Epochs[0]
	freesEpoch, hasGrown := first.End != 0 && c.LSN >= first.End, c.Bytes >= b.Bytes+b.Bytes/4+sizeStep
	if freesEpoch || hasGrown || c.LSN >= b.Released+releaseStep {
		return c
	}
	return nil
}

func (l *leader) propose(ctx context.Context, b *command.NamedBranch, c command.Command) {
	_, err := l.cluster.Propose(ctx, c)
	if _, overtaken := errors.AsType[*cluster.RejectedError](err); err != nil && !overtaken && ctx.Err() == nil {
		l.failed = fmt.Errorf("branch %q: %w", b.Name, err)
	}
}

// needed reports whether a child, a refresh or a mount postpones the deletion of an expired branch.
func needed(s *cluster.State, b *command.NamedBranch) bool {
	return len(s.Named.Children(b.Name)) > 0 || s.Named.Refresh(b.Name) != nil || mounted(s, b)
}

// mounted reports whether a mount or a kept clone reads from one of a branch's lineages.
func mounted(s *cluster.State, b *command.NamedBranch) bool {
	return slices.ContainsFunc(s.Leases, func(l fsm.Lease) bool {
		of := s.Named.Number(l.Branch)
		return (l.Protected() || l.Kept) && of != nil && of.Name == b.Name
	})
}
