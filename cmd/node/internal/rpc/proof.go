package rpc

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// maxFailure bounds the text that all nodes keep of a failed proof.
const maxFailure = 2000

// ReportProof implements pb.AdminServiceServer.
func (a *admin) ReportProof(ctx context.Context, r *pb.ReportProofRequest) (*pb.ReportProofResponse, error) {
	p := r.Proof
	if p == nil || p.BeganUs <= 0 || p.Lsn == 0 || !(p.Seconds >= 0 && p.Seconds < 1e9) {
		return nil, status.Error(codes.InvalidArgument, "invalid proof: the start time, duration and LSN are required")
	}
	_, err := a.n.cluster.Propose(ctx, &command.KeepProof{Proof: command.Proof{
		Began: p.BeganUs, Branch: p.Branch, LSN: pg.LSN(p.Lsn), Took: time.Duration(p.Seconds * float64(time.Second)), Relations: p.Relations, Bytes: p.Bytes,
		By: pageapi.Caller(ctx).String(), Failure: pg.Text(p.Failure[:min(len(p.Failure), maxFailure)]),
	}})
	return &pb.ReportProofResponse{}, adminError(err)
}

func proofToWire(s *fsm.State) *pb.Proof {
	p := s.LastProof()
	if p == nil {
		return nil
	}
	return &pb.Proof{
		BeganUs: p.Began, Branch: p.Branch, Lsn: uint64(p.LSN), Seconds: p.Took.Seconds(), Relations: p.Relations, Bytes: p.Bytes, By: p.By, Failure: p.Failure,
	}
}
