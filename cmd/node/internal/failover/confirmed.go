package failover

import (
	"context"

	"everpage/cluster"
	"everpage/cluster/branchquorum"
	"everpage/cluster/fsm"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file tells which WAL of a sender every successor will have. A node may have more, and a standby that replays that can
// follow no successor.

// Unconfirmed returns the number of bytes at the end of a segment of main that a take-over might discard.
//
// A server flushes a segment before it writes the next one, so only this node's last segment is in doubt. Of that, a take-over
// keeps what a majority of the quorum had before the fence.
func (c *Coordinator) Unconfirmed(ctx context.Context, name string) uint32 {
	s := c.cluster.State()
	if s.Follow.Sender == "" {
		return 0
	}
	size := wal.SegmentSize(s.SystemOf(0).WALSegmentSize)
	segment, err := wal.ParseSegmentName(name, size)
	if err != nil || segment.Timeline != s.FollowedTimeline() {
		return 0
	}
	start, end := size.Start(segment.Number), size.Start(segment.Number+1)
	own := c.follow.Status().Durable
	confirmed := s.Branch(0).Fork
	switch {
	case own > end:
		confirmed = end
	case own > start && s.TakeOvers.Pending.ID == "" && fsm.QuorumStateOf(s) != fsm.QuorumUnknown:
		confirmed = max(confirmed, c.askMajority(ctx, s, own))
	}
	if c.cluster.State().TakeOvers.Epoch != s.TakeOvers.Epoch { // the positions may be from after a fence
		confirmed = s.Branch(0).Fork
	}
	return uint32(end - min(end, max(start, confirmed)))
}

// ConfirmedIn returns a position up to which every successor has a segment of main.
func (c *Coordinator) ConfirmedIn(ctx context.Context, name string) pg.LSN {
	size := wal.SegmentSize(c.cluster.State().SystemOf(0).WALSegmentSize)
	unconfirmed := c.Unconfirmed(ctx, name)
	segment, err := wal.ParseSegmentName(name, size)
	if err != nil || unconfirmed == 0 { // another system may have another size
		return ^pg.LSN(0)
	}
	return size.Start(segment.Number+1) - pg.LSN(unconfirmed)
}

// askMajority returns the position of main that a majority of the quorum has stored.
func (c *Coordinator) askMajority(ctx context.Context, s *cluster.State, own pg.LSN) pg.LSN {
	reports := c.opt.Peers.Progress(ctx, c.cluster)
	var positions []pg.LSN
	for _, m := range s.Primary.Quorum {
		if m.ID == c.cluster.ID() {
			positions = append(positions, own)
		}
		for _, b := range reports[m.ID].GetBranches() {
			if b.Branch == s.Main {
				positions = append(positions, pg.LSN(b.SpoolDurable))
			}
		}
	}
	return branchquorum.Reached(positions, len(s.Primary.Quorum))
}
