package branchrpc

import (
	"context"
	"crypto/rand"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// successor returns a command that gives a branch a new lineage. A revoked branch gets a new password with it, and
// a loss counts as accepted.
func (s *Service) successor(b *command.NamedBranch, force bool) *command.PutNamedBranch {
	c := &command.PutNamedBranch{NamedBranch: *b, Replaces: b.Number, Force: force}
	c.Number, c.Epochs, c.Backup, c.RestoredUS = 0, nil, nil, 0
	c.Loss = command.BranchLoss{}
	if b.Revoked {
		c.Revoked, c.Password = false, rand.Text()
	}
	return c
}

// ResetBranch implements pb.BranchServiceServer.
func (s *Service) ResetBranch(ctx context.Context, r *pb.ResetBranchRequest) (*pb.Branch, error) {
	b, err := s.findOwn(ctx, "reset")
	if err != nil {
		return nil, err
	}
	return s.reset(ctx, b, s.successor(b, r.Force), r.At, r.Refresh)
}

// ReplaceBranchInit implements pb.BranchServiceServer.
func (s *Service) ReplaceBranchInit(ctx context.Context, r *pb.ReplaceBranchInitRequest) (*pb.Branch, error) {
	b, err := s.findOwn(ctx, "reset")
	if err != nil {
		return nil, err
	}
	if r.Init == "" {
		return nil, status.Error(codes.InvalidArgument, "the script is empty")
	}
	c := s.successor(b, r.Force)
	c.Init, c.KeepLargeObjects, c.Masked = r.Init, r.KeepLargeObjects, b.Masked || !b.Restricted
	if err := checkScript(&c.NamedBranch); err != nil {
		return nil, err
	}
	return s.reset(ctx, b, c, r.At, r.Refresh)
}

// reset starts a branch anew at a point of its parent, or where it began. If it expires, it gets its whole time again.
func (s *Service) reset(ctx context.Context, b *command.NamedBranch, c *command.PutNamedBranch, at *pb.BranchPoint, o *pb.RefreshOptions) (*pb.Branch, error) {
	all := s.Cluster.State().Named
	origin, _ := all.Origin(b)
	c.Parent, c.Fork, c.CreatedUS = origin.Parent, origin.Fork, time.Now().UnixMicro()
	c.Unaccepted, c.FailedRefresh = command.Additions{}, command.RefreshFailure{}
	if b.ExpiresUS != 0 {
		c.ExpiresUS += c.CreatedUS - b.CreatedUS
	}
	if from := all.Name(b.From); from != nil {
		c.FromNumber = from.Number
	}
	if at != nil {
		if err := s.place(ctx, c, at); err != nil {
			return nil, err
		}
	}
	if c.Masks() {
		return s.refresh(ctx, b, c, o)
	}
	return s.put(ctx, c)
}

// RestoreBranch implements pb.BranchServiceServer.
func (s *Service) RestoreBranch(ctx context.Context, r *pb.RestoreBranchRequest) (*pb.RestoreBranchResponse, error) {
	b, err := s.findOwn(ctx, "restore")
	switch {
	case err != nil:
		return nil, err
	case r.At == nil:
		return nil, status.Error(codes.InvalidArgument, "a restore requires a target")
	case b.Expired(time.Now().UnixMicro()):
		return nil, status.Errorf(codes.FailedPrecondition, `branch %q has expired; "everpage branch reset %[1]s" starts it again`, b.Name)
	case b.Opened == 0:
		return nil, status.Errorf(codes.OutOfRange, `branch %q was never opened, so it has no history; "everpage branch reset %[1]s" starts it again`, b.Name)
	}
	at, err := s.locate(ctx, b, r.At)
	if err != nil {
		return nil, err
	}
	c := s.successor(b, r.Force)
	c.Parent, c.Fork, c.RestoredUS = s.Cluster.State().Keeper(at.Branch, at.LSN), at.LSN, time.Now().UnixMicro()
	restored, err := s.put(ctx, c)
	return &pb.RestoreBranchResponse{Branch: restored, Previous: b.Number}, err
}
