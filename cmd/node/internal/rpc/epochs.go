package rpc

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/chunk"
	"everpage/cmd/node/internal/named"
	"everpage/cmd/node/internal/peer"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// AppendWAL implements pb.BranchServiceServer.
func (s *branchService) AppendWAL(stream pb.BranchService_AppendWALServer) error {
	first, err := stream.Recv()
	if err != nil {
		return err
	}
	if first.Node != s.n.cluster.ID() { // it must not count twice towards a quorum
		return status.Error(codes.Unavailable, "another node now has the acceptor's address")
	}
	receive := func() (named.Piece, error) {
		m, err := stream.Recv()
		return named.Piece{At: pg.LSN(m.GetAt()), WAL: m.GetWal(), Committed: pg.LSN(m.GetCommitted())}, err
	}
	err = s.n.opt.Named.Accept(stream.Context(), s.n.source.Name, first.Epoch, receive, func(a named.Ack) error {
		return stream.Send(&pb.AppendWALResponse{Synced: uint64(a.Synced), Durable: uint64(a.Durable), Retiring: a.Retiring})
	})
	if errors.Is(err, named.ErrOver) {
		return stream.Send(&pb.AppendWALResponse{Fenced: true})
	}
	return fetchError(err)
}

// ReportBranches implements pb.BranchServiceServer.
func (s *branchService) ReportBranches(ctx context.Context, r *pb.ReportBranchesRequest) (*pb.ReportBranchesResponse, error) {
	reports, err := s.n.opt.Named.Report(ctx, peer.BranchQuery{Branches: r.Branches, Index: r.Index, FillFrom: r.FillFrom})
	resp := &pb.ReportBranchesResponse{Node: s.n.cluster.ID()}
	for branch, x := range reports {
		resp.Branches = append(resp.Branches, &pb.BranchReport{
			Branch: branch, Stored: uint64(x.Stored), Bytes: x.Bytes, Epoch: x.Epoch, Durable: uint64(x.Durable), Connected: x.Connected,
		})
	}
	return resp, fetchError(err)
}

// PollEpoch implements pb.BranchServiceServer.
func (s *branchService) PollEpoch(ctx context.Context, r *pb.PollEpochRequest) (*pb.PollEpochResponse, error) {
	b, committed, err := s.n.opt.Named.Poll(ctx, r.Branch, r.Epoch, pg.LSN(r.From), pg.LSN(r.Committed))
	return &pb.PollEpochResponse{Wal: b, Committed: uint64(committed)}, fetchError(err)
}

// FetchBranch implements pb.BranchServiceServer.
func (s *branchService) FetchBranch(r *pb.FetchBranchRequest, out pb.BranchService_FetchBranchServer) error {
	release, err := pageapi.Hold(out.Context(), exportMemory)
	if err != nil {
		return err
	}
	defer release()
	w := &pieces{send: func(b []byte) error { return out.Send(&pb.FetchBranchResponse{Data: b}) }}
	_, err = chunk.ExportUnsharded(out.Context(), s.n.store, r.Branch, pg.LSN(r.After), w)
	return fetchError(errors.Join(err, w.flush()))
}
