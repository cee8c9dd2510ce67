package retention

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"everpage/backup/archive"
	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file ends the lineages that failovers and restores leave behind. Such a lineage passes through four states:
//
//  1. Retained: the policy covers some of its time as main.
//  2. Outlived: it does not, so the horizon moves to the lineage's end.
//  3. Expired: Raft has recorded that only its pins are read. Its WAL is deleted, and its pages are pruned.
//  4. Forgotten: it has no pin, no child and no archived WAL, and is removed from the cluster state.

// outlived reports whether a lineage had ended when the retention period began. starts holds the results of retained
// for main's history. A lineage's own last commit cannot tell that, because the primary may have been idle for long
// after it. The proof is that the period starts within a later lineage.
func (r *Retention) outlived(s *cluster.State, b fsm.Branch, starts map[uint32]pg.LSN) bool {
	if s.Horizon(b.Number).Expired {
		return true
	}
	if b.Number == s.Main {
		return false
	}
	startsWithin := func(later fsm.Branch) bool { return later.Number > b.Number && starts[later.Number] > later.Fork }
	if s.Retention == 0 {
		// Size counts back along main. An abandoned lineage may have the same LSNs as a retained part of its parent.
		return slices.ContainsFunc(s.Line(s.Main), func(later *fsm.Branch) bool { return startsWithin(*later) })
	}
	if !slices.ContainsFunc(s.Branches, startsWithin) {
		return false
	}
	// Two servers may have been primaries at the same time.
	_, next, err := r.store.Neighbours(b.Number, starts[b.Number])
	return err == nil && next == nil
}

// Expire advances the outlived lineages among the targets, which were computed for a policy, as far as they may go. The
// node must lead.
func (r *Retention) Expire(ctx context.Context, targets []Target, policy *command.SetRetention) error {
	for _, t := range slices.Backward(targets) { // a child holds its parent
		if !t.Outlived {
			continue
		}
		if r.mayExpire(r.opt.Cluster.State(), t.Branch) {
			if err := r.proposeIfValid(ctx, &command.ExpireLineage{Branch: t.Branch, For: policy}); err != nil {
				return err
			}
		}
		if s := r.opt.Cluster.State(); fsm.Forgettable(s, t.Branch) && r.walIsGone(ctx, s, t.Branch) {
			if err := r.proposeIfValid(ctx, &command.ForgetLineage{Branch: t.Branch}); err != nil {
				return err
			}
		}
	}
	return nil
}

// proposeIfValid ignores a rejection, which means that a lease or another policy came first.
func (r *Retention) proposeIfValid(ctx context.Context, c command.Command) error {
	_, err := r.opt.Cluster.Propose(ctx, c)
	if _, rejected := errors.AsType[*cluster.RejectedError](err); rejected {
		return nil
	}
	return err
}

// mayExpire reports whether an outlived lineage can do without its history and its WAL. The horizon must have reached
// its pins and forks, which proves that the nodes and the object store have the pages up to there.
func (r *Retention) mayExpire(s *cluster.State, branch uint32) bool {
	b := s.Branch(branch)
	h := s.Horizon(branch)
	if b == nil || h.Expired || h.Planned != h.Applied || s.OldestFork(branch) != 0 || holdingLease(s, *b) != nil {
		return false
	}
	needed := slices.Max(append(s.Pins(branch), 0))
	for _, child := range s.Branches {
		if child.Parent == branch {
			needed = max(needed, child.Fork)
		}
	}
	if backedUp, _ := s.BackedUp(branch); r.hasBackup(s) && backedUp < needed {
		return false
	}
	p, _ := r.store.Progress(branch)
	return needed <= max(h.Applied, b.Fork, p.Consistent)
}

// hasBackup reports whether the cluster has an object store, even if this node lacks it.
func (r *Retention) hasBackup(s *cluster.State) bool {
	return r.opt.Objects != nil || s.StoreMark != ""
}

// listTimeout keeps an unavailable object store from delaying the leader's other duties.
const listTimeout = 2 * time.Second

// walIsGone reports whether the archive is known to have no WAL that only a lineage describes. Such WAL could be neither
// fetched nor deleted without the lineage.
func (r *Retention) walIsGone(ctx context.Context, s *cluster.State, branch uint32) bool {
	b := s.Branch(branch)
	if !r.hasBackup(s) || (b.Parent != 0 && s.Branch(b.Parent).Timeline == b.Timeline) {
		return true
	}
	if r.opt.Objects == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, listTimeout)
	defer cancel()
	system := s.SystemOf(branch)
	id := archive.ID{SystemID: system.SystemIdentifier, SegmentSize: wal.SegmentSize(system.WALSegmentSize), Place: system.Place}
	has, err := archive.HasTimeline(ctx, r.opt.Objects, id, b.Timeline)
	return err == nil && !has
}

// Keepers names what keeps an expired lineage from being deleted.
func Keepers(s *cluster.State, branch uint32) string {
	var keepers, points []string
	for _, p := range s.Points {
		if p.Branch == branch {
			points = append(points, p.Name)
		}
	}
	if len(points) == 1 {
		keepers = append(keepers, "the kept point "+points[0])
	} else if len(points) > 1 {
		keepers = append(keepers, fmt.Sprintf("%d kept points", len(points)))
	}
	for _, l := range s.Leases {
		if l.On(branch) || s.Keeper(l.Branch, l.LSN) == branch {
			keepers = append(keepers, describeLease(l))
		}
	}
	for _, b := range s.Named {
		if b.Parent == branch {
			keepers = append(keepers, "branch "+b.Name)
		}
	}
	for _, b := range s.Branches {
		if b.Parent == branch {
			keepers = append(keepers, fmt.Sprintf("lineage %d, for the pages that it still inherits", b.Number))
		}
	}
	switch {
	case len(keepers) > 0:
		return strings.Join(keepers, "; ")
	case !fsm.Forgettable(s, branch):
		return "its timeline ID, which is higher than that of main"
	case s.Keep.WAL != 0:
		return "its WAL, which --wal keeps"
	}
	return "nothing: garbage collection is deleting it"
}

// retainedLineages describes the state's lineages to the page store.
func retainedLineages(s *cluster.State) []chunk.Retained {
	if !slices.ContainsFunc(s.Horizons, func(h fsm.Horizon) bool { return h.Expired }) {
		return nil
	}
	var list []chunk.Retained
	for _, b := range s.Branches {
		h := s.Horizon(b.Number)
		list = append(list, chunk.Retained{Branch: b.Number, Parent: b.Parent, Fork: b.Fork, Horizon: h.Applied, Pins: s.Pins(b.Number), Expired: h.Expired})
	}
	return list
}
