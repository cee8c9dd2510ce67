package peer

import (
	"context"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// ArchiveSegment has a peer compress the WAL segment that starts at an LSN, and store it once await has returned. It
// returns the size of the object.
func (p *Peers) ArchiveSegment(ctx context.Context, address string, branch uint32, tli pg.TimelineID, start pg.LSN, await func() error) (int64, error) {
	c, err := p.at(address)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	s, err := c.ArchiveSegment(ctx)
	if err != nil {
		return 0, pageapi.CallError(address, err)
	}
	// If sending fails, CloseAndRecv returns the reason.
	_ = s.Send(&pb.ArchiveSegmentRequest{Branch: branch, Timeline: tli, Start: uint64(start)})
	if err := await(); err != nil {
		return 0, err
	}
	_ = s.Send(&pb.ArchiveSegmentRequest{})
	r, err := s.CloseAndRecv()
	if err != nil {
		return 0, pageapi.CallError(address, err)
	}
	return int64(r.UploadedBytes), nil
}
