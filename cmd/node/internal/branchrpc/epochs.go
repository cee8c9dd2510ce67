package branchrpc

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/cluster/command"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// maxEndpoint and maxInitFailure bound the strings from a SQL endpoint that the cluster stores, in bytes.
const (
	maxEndpoint    = 300
	maxInitFailure = 4000
)

// maxInitNotes bounds the number of notes that a branch stores, and maxInitNote the bytes of each.
const (
	maxInitNotes = 8
	maxInitNote  = 4000
)

// WakeBranch implements pb.BranchServiceServer.
func (s *Service) WakeBranch(ctx context.Context, r *pb.WakeBranchRequest) (*pb.WakeBranchResponse, error) {
	if r.Epoch == 0 || r.Door == "" || len(r.Door) > maxEndpoint {
		return nil, status.Error(codes.InvalidArgument, "an epoch requires an ID and the address of its SQL endpoint")
	}
	b, err := s.findLatest(ctx)
	for ; err == nil; b, err = s.find(ctx) {
		switch e := b.Open(); {
		case b.Revoked:
			return nil, status.Errorf(codes.OutOfRange, "branch %q is closed, because the certificate of %s was revoked", b.Name, b.Owner)
		case b.Expired(time.Now().UnixMicro()):
			return nil, status.Errorf(codes.OutOfRange, `branch %q expired at %s; "everpage branch reset %[1]s" starts it again`, b.Name, time.UnixMicro(b.ExpiresUS).UTC().Format(time.DateTime+" MST"))
		case b.CheckMaskIsCurrent() != nil:
			return nil, status.Error(codes.OutOfRange, b.CheckMaskIsCurrent().Error())
		case b.Failure != "":
			return nil, status.Errorf(codes.OutOfRange, "branch %q could not be initialized: %s", b.Name, b.Failure)
		case b.CheckComplete() != nil:
			return nil, status.Error(codes.OutOfRange, b.CheckComplete().Error())
		case e == nil:
			err = s.Named.Start(ctx, b.Number, r.Epoch, r.Door)
		case e.Fenced || e.ID == r.Replace:
			err = s.Named.End(ctx, b.Number, e.ID)
		default:
			return s.awake(b, e, r), nil
		}
		refused, overtaken := errors.AsType[*cluster.RejectedError](err)
		if err != nil && (!overtaken || refused.Never || s.Cluster.State().Named.Name(b.Name) == b) {
			return nil, s.Status(err)
		}
	}
	return nil, err
}

func (s *Service) awake(b *command.NamedBranch, e *command.Epoch, r *pb.WakeBranchRequest) *pb.WakeBranchResponse {
	resp := &pb.WakeBranchResponse{Branch: s.withPassword(b), Epoch: e.ID}
	if e.ID != r.Epoch {
		return resp
	}
	resp.BaseLsn, resp.Timeline = uint64(e.Base), b.Timeline
	if b.Opened == 0 {
		resp.Init, resp.AcceptedFindings = b.Init, b.AcceptedFindings
	}
	for _, id := range e.Acceptors {
		resp.Acceptors = append(resp.Acceptors, &pb.Acceptor{Node: id, Address: s.Cluster.PageAddress(id)})
	}
	return resp
}

// OpenBranch implements pb.BranchServiceServer.
func (s *Service) OpenBranch(ctx context.Context, r *pb.OpenBranchRequest) (*pb.OpenBranchResponse, error) {
	b, err := s.findLatest(ctx)
	if err != nil {
		return nil, err
	}
	failure := pg.Text(r.Failure[:min(len(r.Failure), maxInitFailure)])
	c := &command.OpenNamedBranch{Branch: b.Number, Epoch: r.Epoch, LSN: pg.LSN(r.Lsn), Failure: failure}
	if b.Masks() {
		c.Outcome = command.MaskedByPrivileges
		if r.Masking == pb.Masking_MASKING_ERASED {
			c.Outcome = command.Erased
		}
		var notes []string
		for _, note := range r.Notes[:min(len(r.Notes), maxInitNotes)] {
			notes = append(notes, pg.Text(note[:min(len(note), maxInitNote)]))
		}
		if notes != nil {
			c.Notes = &notes
		}
	}
	_, err = s.Cluster.Propose(ctx, c)
	return &pb.OpenBranchResponse{}, s.Status(err)
}

// SleepBranch implements pb.BranchServiceServer.
func (s *Service) SleepBranch(ctx context.Context, r *pb.SleepBranchRequest) (*pb.SleepBranchResponse, error) {
	b, err := s.find(ctx)
	if err != nil {
		return nil, err
	}
	err = s.Named.End(ctx, b.Number, r.Epoch)
	if r.StartFailure != "" {
		s.Named.StartFailed(b.Number, pg.Text(r.StartFailure[:min(len(r.StartFailure), maxInitFailure)]))
	}
	return &pb.SleepBranchResponse{}, s.Status(err)
}
