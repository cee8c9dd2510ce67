package rpc

import (
	"context"

	"everpage/cluster"
	"everpage/cluster/command"
	"everpage/cmd/node/internal/follow"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal"
	"everpage/wal/pg"
)

func (a *admin) ReserveTimeline(ctx context.Context, req *pb.ReserveTimelineRequest) (*pb.ReserveTimelineResponse, error) {
	s := a.n.cluster.State()
	c := &command.ReserveTimeline{Branch: req.Branch, Fork: pg.LSN(req.ForkLsn), Begin: pg.LSN(req.BeginLsn), Seconds: req.LeaseSeconds, Changed: req.Changed}
	// The copy of a kept point may lie below the horizon. No branch can fork there, so no lease has to wait for one.
	belowHorizon := c.Branch != 0 && s.Horizon(s.Keeper(c.Branch, c.Fork)).Excludes(c.Fork) && len(s.Points) > 0
	if belowHorizon {
		c.Seconds = 0
	}
	c.Purpose = datadir.ParsePurpose(req.Purpose).String()
	c.Reclaim = true
	tli, err := cluster.ProposeFor[pg.TimelineID](ctx, a.n.cluster, c)
	if err != nil {
		return nil, adminError(err)
	}
	resp := &pb.ReserveTimelineResponse{Timeline: tli, Histories: map[uint32][]byte{}, Planned: map[uint32][]byte{}, BelowHorizon: belowHorizon}
	s = a.n.cluster.State()
	for _, b := range s.Branches {
		if s.SameHistory(b.Number, req.Branch) {
			resp.Histories[b.Timeline] = b.History
		}
	}
	for _, r := range s.Restored {
		if r.Lease == 0 || r.Timeline >= tli || !s.SameHistory(r.Branch, req.Branch) {
			continue
		}
		if h, err := follow.HistoryOf(s.Branch(r.Branch)); err == nil {
			left := wal.HistoryEntry{Timeline: h.Timeline, Switch: r.Fork, Reason: datadir.InPlaceReason(r.Fork) + r.Purpose}
			resp.Planned[r.Timeline] = wal.History{Timeline: r.Timeline, Parents: append(h.Parents, left)}.Format()
		}
	}
	return resp, nil
}
