package sim

// This file relates the primary's commits to the lineages that "everpage info" lists.

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/deploy/test/sim/simpg"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

type lineages []*pb.BranchInfo

func fetchLineages(ctx context.Context, client *pageapi.Client) (lineages, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	admin, _, err := client.Admin(ctx)
	if err != nil {
		return nil, err
	}
	info, err := admin.Info(ctx, &pb.InfoRequest{})
	return info.GetBranches(), err
}

// lineages asks the cluster, and records what it claims of the object store.
func (s *source) lineages(ctx context.Context, client *pageapi.Client) (lineages, error) {
	list, err := fetchLineages(ctx, client)
	if err != nil {
		return nil, err
	}
	if s.lostHistory.Load() {
		list = slices.DeleteFunc(list, func(l *pb.BranchInfo) bool { return l.DroppedHours > 0 })
	}
	s.ledger.claimStored(list.stored)
	return list, nil
}

func within(c *simpg.Commit, timeline uint32, oldest, newest uint64) bool {
	return uint32(c.Timeline) == timeline && oldest != 0 && oldest <= uint64(c.LSN) && uint64(c.LSN) <= newest
}

// find returns the lineage whose continuous history has a commit, or nil.
func (list lineages) find(c *simpg.Commit) *pb.BranchInfo {
	for _, l := range slices.Backward(list) {
		if !l.Expired && within(c, l.Timeline, l.OldestLsn, l.NewestLsn) {
			return l
		}
	}
	return nil
}

func (list lineages) readable(c *simpg.Commit) bool { return list.find(c) != nil }

func (list lineages) stored(c *simpg.Commit) bool {
	return slices.ContainsFunc(list, func(l *pb.BranchInfo) bool {
		return !l.Expired && within(c, l.Timeline, l.StoreOldestLsn, l.StoreNewestLsn)
	})
}

// positions returns where a commit may be, whatever the lineages' ranges are. Several histories can share a timeline.
func (list lineages) positions(c *simpg.Commit) []pageapi.Position {
	if l := list.find(c); l != nil {
		return []pageapi.Position{{Branch: l.Number, LSN: c.LSN}}
	}
	var positions []pageapi.Position
	for _, l := range list {
		if l.Timeline == uint32(c.Timeline) {
			positions = append(positions, pageapi.Position{Branch: l.Number, LSN: c.LSN})
		}
	}
	return positions
}

func (list lineages) String() string {
	var text strings.Builder
	for _, l := range list {
		fmt.Fprintf(&text, "\n  lineage %d of %d, timeline %d: %X to %X, stored %X to %X, expired %t",
			l.Number, l.Parent, l.Timeline, l.OldestLsn, l.NewestLsn, l.StoreOldestLsn, l.StoreNewestLsn, l.Expired)
	}
	return text.String()
}

// currentLineages is like lineages, with a new client.
func (s *source) currentLineages() (lineages, error) {
	client := s.w.newClient(s.name, s.w.machines...)
	defer client.Close()
	return s.lineages(s.w.ctx, client)
}
