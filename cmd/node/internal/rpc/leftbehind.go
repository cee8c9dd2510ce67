package rpc

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"everpage/chunk"
	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/hint"
	"everpage/cmd/node/internal/follow"
	"everpage/cmd/node/internal/survey"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// This file reports the commits that a new primary lacks. They stay readable on the lineage of the old one.

// leftBehindFor is how long after the last of such commits the status reports them.
const leftBehindFor = 7 * 24 * time.Hour

// leftAt returns the LSN after which main lacks the WAL of another lineage of its history.
func leftAt(s *cluster.State, lineage uint32) (_ pg.LSN, ok bool) {
	if at, isAncestor := s.MainLeft(lineage); isAncestor {
		return at, true
	}
	b := s.Branch(lineage)
	abandoned := b != nil && lineage < s.Main && s.SameHistory(lineage, s.Main) && s.Named.Number(lineage) == nil && s.Named.Number(s.Main) == nil
	if !abandoned || s.OnTimeline(lineage, b.Timeline).Number != lineage { // a repair has passed its WAL on
		return 0, false
	}
	return b.Fork, true
}

// countLeftBehind summarizes the commits of a lineage after a position.
func (n *Services) countLeftBehind(ctx context.Context, after command.Position) (*pb.LeftBehind, error) {
	left := &pb.LeftBehind{Branch: after.Branch, AfterLsn: uint64(after.LSN)}
	err := n.store.Commits(ctx, after.Branch, after.LSN, func(c chunk.Commit) error { // newest first
		if !c.Commit {
			return nil
		}
		left.FirstUs = c.Time.Time().UnixMicro()
		if left.Commits == 0 {
			left.LastUs = left.FirstUs
		}
		left.Commits++
		return nil
	})
	if err != nil {
		return nil, err
	}
	const layout = "2006-01-02 15:04:05-07"
	first, last := time.UnixMicro(left.FirstUs).UTC().Format(layout), time.UnixMicro(left.LastUs).UTC().Format(layout)
	commits := fmt.Sprintf("%d commits of lineage %d, from %s to %s", left.Commits, left.Branch, first, last)
	if left.Commits == 1 {
		commits = fmt.Sprintf("1 commit of lineage %d, at %s", left.Branch, last)
	}
	left.Description = "the new primary lacks " + commits
	left.Remedy = hint.For(n.source.Name, fmt.Sprintf(`"everpage info" lists them, and "everpage clone create lineage%d --branch %[1]d" has their rows`, left.Branch))
	return left, nil
}

// checkLeftBehind warns of the commits that an attached server lacks. Clients of all releases print such a check.
func (n *Services) checkLeftBehind(ctx context.Context, parting command.Position) []*pb.Preflight {
	if parting.LSN == 0 {
		return nil
	}
	warning := func(text string) []*pb.Preflight {
		return []*pb.Preflight{{Name: "commits left behind", Level: "warning", Message: text}}
	}
	// A node that is behind gets the rest of an old lineage from its peers within seconds.
	end := max(n.follow.LocalReplay(parting.Branch).End, survey.Ask(ctx, n.peers, n.cluster, parting.Branch).Newest().End())
	waiting, cancel := context.WithTimeout(ctx, leftBehindWait)
	defer cancel()
	behind := end > parting.LSN && n.store.Wait(waiting, parting.Branch, end) != nil

	left, err := n.countLeftBehind(ctx, parting)
	switch {
	case err != nil, behind:
		return warning(fmt.Sprintf(`the new primary lacks any commits of lineage %d after %s; "everpage status" counts them once their WAL is replayed`,
			parting.Branch, parting.LSN))
	case left.Commits > 0:
		return warning(left.Description + "; " + left.Remedy)
	}
	return nil
}

const leftBehindWait = 6 * time.Second

// leftBehindCache saves the status from counting the same commits at each call.
type leftBehindCache struct {
	mu        sync.Mutex
	byLineage map[uint32]countedLineage
}

type countedLineage struct {
	after, upTo pg.LSN
	left        *pb.LeftBehind // immutable
}

// leftBehind lists the recent commits that main lacks, by lineage.
func (n *Services) leftBehind(ctx context.Context, s *cluster.State) (list []*pb.LeftBehind) {
	n.counted.mu.Lock()
	cached := n.counted.byLineage
	n.counted.mu.Unlock()

	counts := map[uint32]countedLineage{}
	for _, b := range slices.Backward(s.Branches) {
		after, left := leftAt(s, b.Number)
		upTo := n.pages.Readable(b.Number)
		if !left || upTo <= after || !isListable(s, b, after) {
			continue
		}
		count := cached[b.Number]
		if count.after != after || count.upTo != upTo {
			summary, err := n.countLeftBehind(ctx, command.Position{Branch: b.Number, LSN: after})
			if err != nil {
				n.opt.Log.Warn("could not count the commits that main lacks", "branch", b.Number, "error", err)
				continue
			}
			count = countedLineage{after: after, upTo: upTo, left: summary}
		}
		counts[b.Number] = count
		if count.left.Commits > 0 && time.Since(time.UnixMicro(count.left.LastUs)) < leftBehindFor {
			list = append(list, count.left)
		}
	}

	n.counted.mu.Lock()
	defer n.counted.mu.Unlock()
	n.counted.byLineage = counts
	return list
}

// isListable reports whether the commits of a lineage after an LSN are retained, and are its own.
func isListable(s *cluster.State, b fsm.Branch, after pg.LSN) bool {
	horizon := s.Horizon(b.Number)
	return b.Dropped == 0 && !horizon.Expired && horizon.Applied <= after && !s.ReadAgain(b.Number)
}

// describeSuccession adds a pending take-over and the commits that were left behind to a status.
func (n *Services) describeSuccession(ctx context.Context, s *cluster.State, f *pb.FollowStatus) {
	if pending := s.TakeOvers.Pending; pending.ID != "" {
		f.TakeOver = takeOverToWire(pending)
		f.Remedy = follow.PendingRemedy(s)
		f.Warnings = append(f.Warnings, "a take-over is pending, so the nodes acknowledge no commits; "+f.Remedy)
	}
	f.LeftBehind = n.leftBehind(ctx, s)
	for _, left := range f.LeftBehind {
		f.Warnings = append(f.Warnings, left.Description+"; "+left.Remedy)
	}
}
