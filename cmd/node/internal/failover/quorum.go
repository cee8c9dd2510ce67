package failover

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/succession"
)

// This file changes the quorum as nodes come and go. The lead records the new one, and keeps the old one as former. The sender
// reports once a majority of the new one has all WAL that it had sent before, and the former ones are then dropped.

// health orders the candidates for a quorum, the best first.
type health int

const (
	up   health = iota
	down        // for less than Options.DeadAfter
	dead
)

// wantedQuorum returns up to size active hosts. A member stays unless it is dead, and a host that is up can replace it.
func wantedQuorum(s *cluster.State, size int, healthOf func(id string) health) command.Quorum {
	rank := func(m command.Member) int {
		isMember, h := s.Primary.Quorum.Has(m.ID), healthOf(m.ID)
		switch {
		case isMember && h != dead:
			return 0
		case !isMember && h == up:
			return 1
		case isMember:
			return 2
		}
		return 3
	}
	var wanted command.Quorum
	for _, n := range s.Nodes {
		if n.State == command.Active {
			wanted = append(wanted, command.Member{ID: n.ID, Name: n.Name})
		}
	}
	slices.SortStableFunc(wanted, func(a, b command.Member) int { return cmp.Compare(rank(a), rank(b)) })
	members := 0
	for _, m := range wanted {
		if s.Primary.Quorum.Has(m.ID) {
			members++
		}
	}
	wanted = wanted[:min(len(wanted), max(size, members))]
	slices.SortFunc(wanted, func(a, b command.Member) int { return strings.Compare(a.Name, b.Name) })
	return wanted
}

// healthOf counts only the time for which this node has been running.
func (c *Coordinator) healthOf(id string) health {
	alive, since := c.cluster.Alive(id)
	switch {
	case alive:
		return up
	case min(time.Since(since), time.Since(c.began)) < c.opt.DeadAfter:
		return down
	}
	return dead
}

// nextQuorum returns the quorum that a primary should have. It keeps the present one if too few of the wanted nodes are alive.
func (c *Coordinator) nextQuorum(s *cluster.State) command.Quorum {
	wanted := wantedQuorum(s, c.follow.Host.Direct, c.healthOf)
	if succession.HasMajority(s.Primary.Quorum, c.isAlive) && !succession.HasMajority(wanted, c.isAlive) {
		return s.Primary.Quorum
	}
	return wanted
}

// changeQuorum begins no change without a holder, because a take-over would then need both quorums for nothing.
func (c *Coordinator) changeQuorum(ctx context.Context) error {
	s := c.cluster.State()
	isRunning := s.Follow.Sender != "" && s.Follow.Sender == s.Primary.Lock.Directory && c.hasHolder(s)
	if !isRunning || s.TakeOvers.Pending.ID != "" {
		return nil
	}
	next := c.nextQuorum(s)
	if slices.Equal(next, s.Primary.Quorum) || !succession.HasMajority(next, c.isAlive) {
		return nil
	}
	c.opt.Log.Info("changing the quorum of the primary", "from", s.Primary.Quorum.String(), "to", next.String())
	return c.proposeUnlessOutdated(ctx, &command.ChangeQuorum{Timeline: s.TakeOvers.Timeline, Quorum: next})
}

// settleQuorum runs on every host, since the sender may not reach the lead.
func (c *Coordinator) settleQuorum(ctx context.Context) error {
	s := c.cluster.State()
	directory, progress := c.follow.SenderProgress()
	if fsm.QuorumStateOf(s) == fsm.QuorumSettled || progress == nil || directory != s.Follow.Sender {
		return nil
	}
	p := s.Primary
	if progress.Settled == 0 || progress.Settled != p.QuorumEpoch {
		return nil
	}
	return c.proposeUnlessOutdated(ctx, &command.SettleQuorum{Timeline: s.TakeOvers.Timeline, Quorum: p.Quorum, Former: len(p.Former), Epoch: p.QuorumEpoch})
}
