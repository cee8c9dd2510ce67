package rpc

// This file keeps the cluster's record of the copies of its object store. "everpage backup copy" makes them in its own
// process; no node ever opens one.

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/internal/hint"
	"everpage/cmd/internal/values"
	"everpage/cmd/node/internal/duty"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

const (
	maxCopyLocation = 2000
	maxCopyProblems = 20
	maxProblemText  = 2000 // characters
	maxCopySeconds  = 100 * 366 * 24 * 3600
)

// StoreSettings implements pb.BackupServiceServer.
func (s *backupService) StoreSettings(ctx context.Context, _ *pb.StoreSettingsRequest) (*pb.StoreSettingsResponse, error) {
	objects, err := s.objects()
	if err != nil {
		return nil, err
	}
	if err := objects.RequireConfirmed(ctx); err != nil {
		return nil, storeStatus(err)
	}
	return &pb.StoreSettingsResponse{Url: s.n.opt.StoreURL, KeyFile: s.n.opt.StoreKeyFile}, nil
}

// RecordCopy implements pb.BackupServiceServer.
func (s *backupService) RecordCopy(ctx context.Context, r *pb.RecordCopyRequest) (*pb.RecordCopyResponse, error) {
	inRange := func(seconds float64) bool { return seconds >= 0 && seconds <= maxCopySeconds }
	if r.Location == "" || len(r.Location) > maxCopyLocation || !inRange(r.Seconds) || !inRange(r.MaxAgeSeconds) {
		return nil, status.Error(codes.InvalidArgument, "invalid copy: the location, duration or maximum age is out of range")
	}
	began := time.Now().Add(-time.Duration(r.Seconds * float64(time.Second)))
	if err := s.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	state := s.n.cluster.State()
	if !r.Forget && state.StoreMark != "" && !slices.Contains(r.Marks, state.StoreMark) {
		return &pb.RecordCopyResponse{OtherStore: true}, nil
	}
	record := command.Copy{Location: r.Location, Began: began.UnixMicro(), MaxAge: time.Duration(r.MaxAgeSeconds * float64(time.Second)), Bytes: r.Bytes}
	record.Review = reviewFromWire(r.Problems)
	if r.Damaged {
		record = command.Copy{Location: r.Location, Damaged: time.Now().UnixMicro()}
	}
	_, err := s.n.cluster.Propose(ctx, &command.RecordCopy{Copy: record, Forget: r.Forget})
	return &pb.RecordCopyResponse{}, adminError(err)
}

// reviewFromWire returns as much of a copy's problems as the cluster's state can hold.
func reviewFromWire(problems []*pb.StoreProblem) *command.CopyReview {
	if len(problems) == 0 {
		return nil
	}
	shorten := func(text string) string { return fmt.Sprintf("%.*s", maxProblemText, text) }
	review := &command.CopyReview{}
	for _, p := range problems[:min(len(problems), maxCopyProblems)] {
		review.Problems = append(review.Problems, command.CopyProblem{What: shorten(p.What), Remedy: shorten(p.Remedy), Warning: p.Warning})
	}
	return review
}

func reviewToWire(review *command.CopyReview) []*pb.StoreProblem {
	if review == nil {
		return nil
	}
	var list []*pb.StoreProblem
	for _, p := range review.Problems {
		list = append(list, &pb.StoreProblem{What: p.What, Remedy: p.Remedy, Warning: p.Warning})
	}
	return list
}

// overdue returns how long a copy has been stale, or 0. One that a wrong clock has dated in the future gets no longer.
func overdue(c command.Copy) time.Duration {
	if c.MaxAge == 0 {
		return 0
	}
	return max(0, time.Since(time.UnixMicro(c.Began)).Abs()-c.MaxAge)
}

func copiesToWire(s *fsm.State) []*pb.StoreCopy {
	var list []*pb.StoreCopy
	for _, c := range s.Copies {
		list = append(list, &pb.StoreCopy{
			Location: c.Location, BeganUs: c.Began, MaxAgeSeconds: c.MaxAge.Seconds(), Bytes: c.Bytes, Stale: overdue(c) > 0, Damaged: c.Damaged != 0,
			Problems: reviewToWire(c.Review),
		})
	}
	return list
}

// copyDuties presents each copy as a duty, which fails while the copy is damaged or stale.
func copyDuties(s *fsm.State) []duty.State {
	var list []duty.State
	for _, c := range s.Copies {
		d := duty.State{Kind: duty.Copy, Subject: c.Location, FailingFor: overdue(c)}
		if c.Began != 0 {
			d.LastSuccess = time.UnixMicro(c.Began)
		}
		forget := "if the copy is no longer wanted, run: everpage backup forget-copy " + hint.Quote(c.Location)
		switch {
		case c.Damaged != 0:
			found := time.UnixMicro(c.Damaged)
			d.FailingFor = max(d.FailingFor, time.Since(found))
			cause := fmt.Errorf("an update found damage in it or in the original at %s, and none has completed since", found.UTC().Format(time.RFC3339))
			d.Err = duty.WithRemedy(cause, "run everpage backup copy again with --recheck --prune, which repairs the copy or names what it cannot; "+forget)
		case d.FailingFor > 0:
			cause := fmt.Errorf("its last complete update began at %s, and its --max-age is %s", d.LastSuccess.UTC().Format(time.RFC3339), values.Age(c.MaxAge))
			d.Err = duty.WithRemedy(cause, "run everpage backup copy again, or see why its timer fails: journalctl -u everpage-copy; "+forget)
		}
		list = append(list, d)
	}
	return list
}
