// Package lead runs the leader's duties: placing sources and shards, advancing horizons, expiring leases, dropping
// unused replication slots, and transferring leadership to a node that can reach the cluster's object store.
package lead

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/inventory"
	"everpage/cmd/node/internal/peer"
	"everpage/cmd/node/internal/retention"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

const (
	leadEvery = time.Second
	// importerGone is how long the node that takes the base backup may be away until another one takes a new one.
	importerGone = 30 * time.Second
	// slotsEvery is how often the leader looks at slots that nobody uses any more.
	slotsEvery = 30 * time.Second
	// formerTimeout bounds what is asked of the primary for the slot of a former cluster.
	formerTimeout = 2 * time.Second
)

// Options say what a leader works with.
type Options struct {
	SlotOwner string // part of the slots' names: see fsm.SlotOwner
	Cluster   *cluster.Cluster
	Peers     *peer.Peers
	Connector stream.Connector
	Follower  *follow.Follower
	Retention *retention.Retention
	Usage     *inventory.Usage
	Log       *slog.Logger
	Duties    *duty.Board
	Recovered bool // the node was started to recover its cluster from the object store
	// LacksStore reports whether this node has no object store, or is known to have another than the cluster's.
	LacksStore func() bool

	DeadAfter     time.Duration // after which the shards of a node that is gone are given to others
	SlotGrace     time.Duration // after which the slot of a node that is gone is dropped
	HorizonGrace  time.Duration // between announcing that history is about to begin later and it doing so
	TakeoverAfter time.Duration // for which this node may fail to archive until one that reaches the object store takes the lead; 0 or below: never
	ArchiveEvery  time.Duration // for which new WAL may wait before it is archived
	DroppedHour   time.Duration // for which this node leads until what was deleted is an hour older
}

// leader does what one node of the cluster has to do for all. Whatever it decides stands in the cluster's log; what it only saw, it sees again after a change
// of the lead, with full grace.
type leader struct {
	opt     Options
	cluster *cluster.Cluster
	log     *slog.Logger

	since  time.Time            // of leading
	leases map[uint64]leaseSeen // by number
	slots  time.Time            // of the last look
	told   map[string]bool      // warnings that were given
	active map[string]time.Time // when a slot of a former cluster was last seen in use
	aged   time.Time            // when an hour was last counted
	alike  time.Time            // since when all nodes run, and know this release's format; zero: they don't
	usage  placement.Usage      // as the nodes said
	asked  time.Time            // for it

	notSmaller time.Time // when the source last had about its recorded size

	planned map[uint32]plannedHorizon // by branch
	horizon time.Time                 // of the last look at where history is to begin

	mounts mountClock
	stuck  stuck // of archiving

	handover   handover
	trimmedFor string // the mark for which trimVotes has looked
}

type leaseSeen struct {
	renewed uint64
	at      time.Time
}

// Run does the leader's duties while this node leads, until ctx ends.
func Run(ctx context.Context, opt Options) error {
	c := opt.Cluster
	tick := retry.NewTicker(min(leadEvery, opt.DroppedHour))
	defer tick.Stop()
	const task = "the leader's tasks"
	var l *leader
	for {
		_, changed := c.Watch()
		if !c.IsLeader() {
			l = nil
			opt.Duties.Forget(duty.Maintain, task)
		} else {
			if l == nil {
				l = &leader{opt: opt, cluster: c, log: opt.Log, since: time.Now(), aged: time.Now(), leases: map[uint64]leaseSeen{}, told: map[string]bool{}, active: map[string]time.Time{}, planned: map[uint32]plannedHorizon{}}
			}
			opt.Duties.Report(duty.Maintain, task, l.duties(ctx))
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-tick.C:
		}
	}
}

func (l *leader) duties(ctx context.Context) error {
	s := l.cluster.State()
	if s.ID == "" {
		return nil
	}
	return errors.Join(l.importer(ctx, s), l.plan(ctx, s), l.recordSize(ctx, s), l.expire(ctx, s), l.moveHorizons(ctx, s),
		l.dropSlots(ctx, s), l.ageDropped(ctx, s), l.ageMounts(ctx, s), l.raiseFormat(ctx, s), l.transferIfStoreDown(ctx, s),
		l.leaveIfWrongStore(ctx, s))
}

// downFor is how long a node has been away, 0 if it is there. A node that was never seen counts from when this node began to lead.
func (l *leader) downFor(id string) time.Duration { return peer.DownFor(l.cluster, id, l.since) }

// propose proposes, and takes it easy when the state has moved on meanwhile.
func (l *leader) propose(ctx context.Context, c command.Command) error {
	_, err := l.cluster.Propose(ctx, c)
	if _, ok := errors.AsType[*cluster.RejectedError](err); ok {
		l.log.Debug("a command was rejected because the state has changed", "command", command.Name(c), "reason", err)
		return nil
	}
	return err
}

// importer gives the import to this node where the one that had it is gone.
func (l *leader) importer(ctx context.Context, s *cluster.State) error {
	f := s.Follow
	if phase := s.Phase(); phase != fsm.Importing && phase != fsm.Reimporting {
		return nil
	}
	if f.Importer != "" && l.downFor(f.Importer) < importerGone {
		return nil
	}
	l.log.Warn("the node that was taking the base backup is unreachable; this node takes a new one", "was", f.Importer)
	return l.propose(ctx, &command.TakeImport{From: f.Importer, Importer: l.cluster.ID()})
}

// ageDropped counts the hours until what was deleted goes for good. Only time for which a node leads counts: who was away is to have the day, too.
func (l *leader) ageDropped(ctx context.Context, s *cluster.State) error {
	if time.Since(l.aged) < l.opt.DroppedHour {
		return nil
	}
	l.aged = time.Now()
	if s.Phase() != fsm.Removed && !slices.ContainsFunc(s.Branches, func(b fsm.Branch) bool { return b.Dropped > 0 }) {
		return nil
	}
	return l.propose(ctx, &command.AgeDropped{})
}

// trialHours is how long all nodes run a new release until the cluster takes its format. Until then they can go back.
const trialHours = 24

// raiseFormat gives an upgraded cluster this release's format.
func (l *leader) raiseFormat(ctx context.Context, s *cluster.State) error {
	switch {
	case s.Source.ID != "": // the leader of the default source sees all nodes
	case s.Format >= fsm.Format || !s.AllKnow(fsm.Format) || slices.ContainsFunc(s.Nodes, func(n fsm.Node) bool { return l.downFor(n.ID) > 0 }):
		l.alike = time.Time{}
	case l.alike.IsZero():
		l.alike = time.Now()
		l.log.Info("all nodes support a newer format; the cluster upgrades to it in 24 hours, after which no node can be downgraded", "format", fsm.Format)
	case time.Since(l.alike) >= trialHours*l.opt.DroppedHour:
		return l.propose(ctx, &command.RaiseFormat{Format: fsm.Format})
	}
	return nil
}

// expire ends leases that were not renewed in time.
func (l *leader) expire(ctx context.Context, s *cluster.State) error {
	var over []uint64
	seen := map[uint64]leaseSeen{}
	for _, lease := range s.Leases {
		if lease.IsMount() && lease.Seconds == 0 {
			continue
		}
		old, ok := l.leases[lease.Number]
		if !ok || old.renewed != lease.Renewed {
			old = leaseSeen{lease.Renewed, time.Now()}
		}
		seen[lease.Number] = old
		if time.Since(old.at) > time.Duration(lease.Seconds)*time.Second {
			over = append(over, lease.Number)
		}
	}
	l.leases = seen
	if len(over) == 0 {
		return nil
	}
	return l.propose(ctx, &command.EndLeases{Leases: over, Before: s.Index + 1})
}

// dropSlots drops the slots of a former cluster, and of nodes that are dead for so long that the WAL kept for them may fill the primary's disk.
func (l *leader) dropSlots(ctx context.Context, s *cluster.State) error {
	if s.Follow.Conninfo == "" || time.Since(l.slots) < min(l.opt.Duties.Scale(slotsEvery), max(leadEvery, l.opt.SlotGrace/4)) {
		return nil
	}
	l.slots = time.Now()
	line := l.opt.Follower.ServerIdentity()
	var errs []error
	for _, left := range s.Left {
		// What the store keeps of a conninfo, from which a cluster was recovered, has no password.
		if !left.Former || stream.WithoutPassword(left.Conninfo) != stream.WithoutPassword(s.Follow.Conninfo) {
			continue
		}
		left.Conninfo = s.Follow.Conninfo
		if l.inUse(s, left.Slot) { // a node of that name has joined again
			errs = append(errs, l.propose(ctx, &command.ForgetSlot{Slot: left.Slot}))
			continue
		}
		if !l.unused(left.Slot) {
			continue
		}
		short, cancel := context.WithTimeout(ctx, formerTimeout) // not for as long as it is in use
		err := follow.DropSlot(short, l.opt.Connector, left, line)
		cancel()
		if errors.Is(err, stream.ErrSlotActive) {
			// Its node is there, though nobody writes to the store with it any more. It may lose its connection for a moment: that is not to be the end of its slot.
			l.active[left.Slot] = time.Now()
			l.log.Warn("a node from before this cluster was recovered is still streaming from the primary; stop that node", "slot", left.Slot)
			continue
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("replication slot %s of a removed node: %w", left.Slot, err))
			continue
		}
		l.log.Info("dropped the replication slot of a removed node", "slot", left.Slot)
		errs = append(errs, l.propose(ctx, &command.ForgetSlot{Slot: left.Slot}))
	}
	for _, x := range s.Nodes {
		gone := l.downFor(x.ID)
		slot, err := stream.NodeSlot(l.opt.SlotOwner, x.Name)
		if err != nil {
			return err
		}
		early := slot + " soon"
		switch {
		case gone < l.opt.SlotGrace/2:
			delete(l.told, slot)
			delete(l.told, early)
			continue
		case gone < l.opt.SlotGrace:
			if !l.told[early] {
				l.told[early] = true
				l.log.Warn(fmt.Sprintf("node %s has been unreachable for %s: the primary retains WAL for its slot %s, which is dropped after %s", x.Name, gone.Round(time.Second), slot,
					l.opt.SlotGrace))
			}
			continue
		case l.told[slot]:
			continue
		}
		if err := follow.DropSlot(ctx, l.opt.Connector, fsm.LeftSlot{Slot: slot, Conninfo: s.Follow.Conninfo}, line); err != nil {
			errs = append(errs, fmt.Errorf("replication slot %s of unreachable node %s: %w", slot, x.Name, err))
			continue
		}
		l.told[slot] = true
		l.opt.Follower.Warn(fmt.Sprintf("node %s has been unreachable for %s: its slot %s was dropped so that the primary does not retain WAL for it; "+
			"when the node returns, it fetches the WAL from other nodes",
			x.Name, gone.Round(time.Second), slot))
	}
	return errors.Join(errs...)
}

// unused tells whether nobody has used a former cluster's slot for long enough, as far as this leader has seen.
func (l *leader) unused(slot string) bool {
	since := l.since
	if at := l.active[slot]; at.After(since) {
		since = at
	}
	if time.Since(since) >= l.opt.SlotGrace {
		return true
	}
	if told := slot + " former"; !l.told[told] {
		l.told[told] = true
		l.log.Warn("the primary retains WAL for a slot from before this cluster was recovered; "+
			"the slot is dropped after --slot-grace without use", "slot", slot, "after", l.opt.SlotGrace)
	}
	return false
}

// inUse tells whether a slot is a member's.
func (l *leader) inUse(s *cluster.State, slot string) bool {
	return slices.ContainsFunc(s.Nodes, func(x fsm.Node) bool {
		name, err := stream.NodeSlot(l.opt.SlotOwner, x.Name)
		return err == nil && name == slot
	})
}
