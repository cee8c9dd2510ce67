package rpc

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// ArchiveSegment archives one WAL segment for the leader, whose second message permits the upload.
func (s *nodeService) ArchiveSegment(stream pb.NodeService_ArchiveSegmentServer) error {
	ctx := stream.Context()
	r, err := stream.Recv()
	if err != nil {
		return err
	}
	spool := s.n.follow.Files.Spool(r.Branch)
	if spool == nil || spool.Timeline() != r.Timeline {
		return status.Errorf(codes.NotFound, "node %s has no WAL of lineage %d, timeline %d", s.n.opt.Node, r.Branch, r.Timeline)
	}
	uploaded, err := s.n.follow.Archiver.Help(ctx, r.Branch, spool, pg.LSN(r.Start), func() error {
		permitted := make(chan error, 1)
		go func() { // Recv does not return when only the source stops
			_, err := stream.Recv()
			permitted <- err
		}()
		select {
		case err := <-permitted:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
	if err != nil {
		return status.Error(codes.Unavailable, err.Error())
	}
	return stream.SendAndClose(&pb.ArchiveSegmentResponse{UploadedBytes: uint64(uploaded)})
}
