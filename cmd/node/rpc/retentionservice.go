package rpc

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cmd/node/retention"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// SetRetention says how long history is kept.
func (s *backupService) SetRetention(ctx context.Context, r *pb.SetRetentionRequest) (*pb.SetRetentionResponse, error) {
	const most = uint64(1<<63-1) / uint64(time.Second)
	if r.Seconds > most {
		return nil, status.Error(codes.InvalidArgument, fmt.Sprintf("invalid retention of %d seconds: must be at most %d", r.Seconds, most))
	}
	c := &command.SetRetention{Retention: time.Duration(r.Seconds) * time.Second, Bytes: r.WalBytes}
	if _, err := s.n.cluster.Propose(ctx, c); err != nil {
		return nil, adminError(err)
	}
	if err := s.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	st := s.n.cluster.State()
	resp := &pb.SetRetentionResponse{Retention: st.Kept().String()}
	for _, t := range s.n.retention.Targets(ctx, st, s.n.retention.Silence) {
		if t.Branch == st.Main {
			resp.HorizonLsn = uint64(max(t.LSN, s.n.store.Oldest(t.Branch)))
		}
	}
	return resp, nil
}

// Retention tells how long history is kept, and where it begins.
func (s *backupService) Retention(ctx context.Context, _ *pb.RetentionRequest) (*pb.RetentionResponse, error) {
	st := s.n.cluster.State()
	resp := &pb.RetentionResponse{Seconds: uint64(st.Retention / time.Second), WalBytes: st.RetentionBytes}
	targets := map[uint32]retention.Target{}
	for _, t := range s.n.retention.Targets(ctx, st, s.n.retention.Silence) {
		targets[t.Branch] = t
	}
	for _, b := range st.Branches {
		h, t := st.Horizon(b.Number), targets[b.Number]
		oldest := s.n.store.Oldest(b.Number)
		bh := &pb.BranchHorizon{
			Branch: b.Number, OldestLsn: uint64(oldest), PlannedLsn: uint64(h.Planned), AppliedLsn: uint64(h.Applied), TargetLsn: uint64(max(t.LSN, oldest)), HeldBy: t.HeldBy,
			OldestLeaseLsn: uint64(st.OldestLease(b.Number)),
		}
		for _, l := range st.Leases {
			if l.Branch == b.Number {
				bh.Leases++
			}
		}
		resp.Branches = append(resp.Branches, bh)
	}
	return resp, nil
}
