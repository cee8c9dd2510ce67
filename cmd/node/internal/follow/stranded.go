package follow

import (
	"context"
	"fmt"
	"slices"
	"time"

	"everpage/cluster"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/survey"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file finds stranded lineages: a peer has more of them, but the WAL that this node needs next is gone. That
// happens after a long absence, or when the disk was set back. One watcher covers all open spools, so it does not matter
// whether the node streams from the primary or from peers, has missed failovers, or has no primary. It also covers expired
// lineages, which have no spool.

const (
	strandedEvery = 5 * time.Second
	// strandedAfter is the number of consecutive checks in which the WAL must be missing. It gives the receiver time to
	// reconnect, because the primary may still have it.
	strandedAfter = 3

	refilling = "refilling this node from the others"
	// An unreachable or outdated replica is the usual obstacle.
	refillRemedy = "start the nodes that are down, or supply the missing WAL with --restore-command; " +
		`to give up what only this node has, run "everpage node remove %s --force"`
)

// stall records for how many checks the WAL at a position has been missing.
type stall struct {
	at     pg.LSN
	checks int
}

// WatchStranded returns a *StrandedError once a lineage is stranded and other nodes can replace this node's copy of its
// history. Otherwise it runs until ctx ends.
func (f *Follower) WatchStranded(ctx context.Context) error {
	var stalls map[uint32]stall
	stored := newStoredCopy(f.opt.Objects)
	for retry.Sleep(ctx, retry.UntilTick(f.opt.Duties.Scale(strandedEvery))) == nil {
		stalls = f.updateStalls(ctx, stalls)
		var obstacle error
		for branch, s := range stalls {
			if s.checks < strandedAfter {
				continue
			}
			stranded := f.stranded(branch, s.at, stored)
			err := stranded.checkReplaceable(ctx, f.store)
			if err == nil {
				err = f.opt.MayLeave(ctx)
			}
			if err == nil {
				return stranded
			}
			obstacle = fmt.Errorf("%v, but its copy cannot be replaced: %w", stranded, err)
		}
		if obstacle == nil {
			f.opt.Duties.Forget(duty.Maintain, refilling)
		} else {
			f.opt.Duties.Report(duty.Maintain, refilling, duty.WithRemedy(obstacle, fmt.Sprintf(refillRemedy, f.opt.Node)))
		}
	}
	return ctx.Err()
}

// updateStalls checks the spools that have not advanced since the previous call.
func (f *Follower) updateStalls(ctx context.Context, previous map[uint32]stall) map[uint32]stall {
	stalls := map[uint32]stall{}
	var reports survey.Reports
	for _, w := range f.unfedSpools() {
		branch := w.st.Branch
		own := positionsOf(f.store, branch, w.spool)
		now := stall{at: own.End()}
		if before := previous[branch]; before.at == now.at {
			if reports == nil {
				reports = f.peers.Progress(ctx, f.cluster)
			}
			s := survey.Survey{Need: survey.Stall, Began: own.Spooled, Peers: survey.Peers(f.cluster).With(reports, branch)}
			verdict := w.search(ctx, &s, nil)
			if verdict.Action == survey.Refill && w.spool.Err() == nil {
				now.checks = before.checks + 1
			}
		}
		stalls[branch] = now
	}
	s := f.cluster.State()
	for _, b := range s.Branches {
		if !f.needsExpiredWAL(s, b.Number) {
			continue
		}
		now := stall{at: f.applied(b.Number)}
		if len(f.askPeers(ctx, b.Number).ReadableUpTo(now.at+1)) > 0 {
			now.checks = previous[b.Number].checks + 1
		}
		stalls[b.Number] = now
	}
	return stalls
}

// needsExpiredWAL reports whether a lineage has expired before this node reached its horizon, and the node cannot do
// without the rest. Such a lineage is read only at its pins and forks, so there are two cases:
//
//   - A pin or a fork lies in the part that the node has missed.
//   - The node lacks one of its shards. The layers of the others start at the horizon, and do not connect to its versions.
func (f *Follower) needsExpiredWAL(s *cluster.State, branch uint32) bool {
	p, here := f.store.Progress(branch)
	spool, _ := f.spools.get(branch)
	horizon := s.Horizon(branch)
	if !here || spool != nil || !horizon.Expired || horizon.Applied <= p.Resume {
		return false
	}
	readAt := s.Pins(branch)
	for _, child := range s.Branches {
		if child.Parent == branch {
			readAt = append(readAt, child.Fork)
		}
	}
	missed := func(at pg.LSN) bool { return at > p.Readable }
	incomplete := func(shard placement.Shard) bool { return !f.store.Coverage(branch, shard).Complete }
	return slices.ContainsFunc(readAt, missed) || slices.ContainsFunc(s.Owned(f.cluster.ID()), incomplete)
}

// unfedSpools lists the open spools that neither the primary nor the restore command is filling. They remain the
// property of those who opened them.
func (f *Follower) unfedSpools() (list []*lineageWAL) {
	var fed uint32
	if w := f.feeding.Load(); w != nil {
		inGap, mayRestore := f.Gap()
		progress := w.acceptor.progress()
		streaming := f.Host.StreamsDirectly() && w.isStreaming() && (progress == nil || !progress.Lacking)
		if streaming || (inGap && mayRestore) {
			fed = w.st.Branch
		}
	}
	s := f.cluster.State()
	for _, b := range s.Branches {
		spool, _ := f.spools.get(b.Number)
		if spool == nil || !b.Imported || b.Number == fed {
			continue
		}
		st, err := target{}.of(s, &b)
		if err != nil {
			continue // then the spool could not have been opened
		}
		durable, _ := f.store.Durable(b.Number)
		first := spool.SegmentSize().Floor(max(durable.Resume, st.Begin))
		list = append(list, &lineageWAL{env: f.env, st: st, spool: spool, first: first})
	}
	return list
}
