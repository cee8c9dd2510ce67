package rpc

import (
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/failover"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file converts the calls about take-overs for package failover.

const maxTakeOverHolder = 4096

var errOnlyUnattended = status.Error(codes.PermissionDenied, `the role primary may only act on the take-overs of "everpage primary"`)

func takeOverFromWire(req *pb.TakeOverRequest) (failover.Request, error) {
	if !datadir.TakeOverID.MatchString(req.Id) || len(req.Holder) > maxTakeOverHolder {
		return failover.Request{}, status.Error(codes.InvalidArgument, "invalid ID or holder of a take-over")
	}
	if address, _ := stream.ParseAddress(req.Address); address != req.Address {
		return failover.Request{}, status.Error(codes.InvalidArgument, "invalid address of a successor")
	}
	return failover.Request{ID: req.Id, Holder: req.Holder, Address: req.Address, HasTarget: req.HasTarget, Mount: req.Mount, KeepsLimit: req.KeepsLimit}, nil
}

// fenceToWire returns FailedPrecondition only if no fence of the take-over remains.
func fenceToWire(req *pb.TakeOverRequest, f failover.Fence, err error) (*pb.TakeOverResponse, error) {
	if _, isUnlifted := errors.AsType[*failover.UnliftedError](err); isUnlifted {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	if err != nil {
		return nil, adminError(err)
	}
	return &pb.TakeOverResponse{
		Branch: f.Branch, EndLsn: uint64(f.End), PrimaryAnswers: f.PrimaryAnswers, Clean: f.Clean, ShutdownLsn: uint64(f.Shutdown), Setting: f.Setting,
		NodeSlots: f.NodeSlots, Warnings: f.Warnings, Address: req.Address,
	}, nil
}

// CheckTakeOver implements pb.AdminServiceServer.
func (a *admin) CheckTakeOver(ctx context.Context, req *pb.TakeOverRequest) (*pb.TakeOverResponse, error) {
	successor, err := takeOverFromWire(req)
	if err != nil {
		return nil, err
	}
	fence, err := a.n.failover.CheckTakeOver(ctx, successor)
	return fenceToWire(req, fence, err)
}

// TakeOver implements pb.AdminServiceServer.
func (a *admin) TakeOver(ctx context.Context, req *pb.TakeOverRequest) (*pb.TakeOverResponse, error) {
	successor, err := takeOverFromWire(req)
	if err != nil {
		return nil, err
	}
	if req.Claim == nil && pageapi.Caller(ctx).Role == pki.Primary {
		return nil, errOnlyUnattended
	}
	if req.Claim == nil {
		fence, err := a.n.failover.TakeOver(ctx, successor)
		return fenceToWire(req, fence, err)
	}
	claim, err := claimFromWire(req.Claim)
	if err != nil {
		return nil, err
	}
	fence, err := a.n.failover.TakeOverUnattended(ctx, successor, claim, req.Order)
	return fenceToWire(req, fence, err)
}

// ConfirmTakeOver implements pb.AdminServiceServer.
func (a *admin) ConfirmTakeOver(ctx context.Context, req *pb.ConfirmTakeOverRequest) (*pb.TakeOverOutcome, error) {
	return outcomeToWire(a.n.failover.ConfirmTakeOver(ctx, req.Id))
}

// GiveBack implements pb.AdminServiceServer.
func (a *admin) GiveBack(ctx context.Context, req *pb.GiveBackRequest) (*pb.TakeOverOutcome, error) {
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	s := a.n.cluster.State()
	mayExist := fsm.StandingOf(s, req.Id) != fsm.DirectoryUnknown || req.MayBeUnknown
	if !datadir.TakeOverID.MatchString(req.Id) || !mayExist {
		return nil, status.Errorf(codes.NotFound, `take-over %.40q does not exist; "everpage status" shows a pending one`, req.Id)
	}
	if pageapi.Caller(ctx).Role == pki.Primary && req.Id == s.TakeOvers.Pending.ID && fsm.IsAttendedPending(s) {
		return nil, errOnlyUnattended
	}
	return outcomeToWire(a.n.failover.GiveBack(ctx, req.Id))
}

func outcomeToWire(o failover.Outcome, err error) (*pb.TakeOverOutcome, error) {
	if err != nil {
		return nil, adminError(err)
	}
	return &pb.TakeOverOutcome{Pending: takeOverToWire(o.Pending), Unstored: pg.Text(o.Unstored)}, nil
}

func takeOverToWire(t command.TakeOver) *pb.PendingTakeOver {
	if t.ID == "" {
		return nil
	}
	return &pb.PendingTakeOver{Id: t.ID, Holder: t.Holder, BeganUs: t.BeganUS}
}

// AcceptServer implements pb.AdminServiceServer.
func (a *admin) AcceptServer(ctx context.Context, req *pb.AcceptServerRequest) (*pb.AttachResponse, error) {
	attached, err := a.n.follow.Attacher.Accept(ctx, req.Address, req.NewHistory)
	if err != nil {
		return nil, adminError(err)
	}
	return &pb.AttachResponse{Recorded: true, SegmentLsn: uint64(attached.Segment), Checks: a.n.checkLeftBehind(ctx, attached.Parting)}, nil
}
