package rpc

import (
	"cmp"
	"context"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// errNoPoints keeps commands out of the log that a node could not read after a downgrade.
var errNoPoints = status.Errorf(codes.FailedPrecondition,
	"kept points and kept WAL require cluster format %d, which the cluster takes after all nodes have run this release for 24 hours", fsm.PointsFormat)

// positionCodes are the codes of the reasons for which a position cannot be read.
var positionCodes = map[pageapi.Code]codes.Code{
	pageapi.NotFound: codes.NotFound, pageapi.OutOfWindow: codes.OutOfRange, pageapi.Unavailable: codes.Unavailable, pageapi.Corrupt: codes.DataLoss,
}

// agreed returns a state that has everything that was agreed before the call.
func (s *backupService) agreed(ctx context.Context) (*fsm.State, error) {
	err := s.n.cluster.ReadBarrier(ctx)
	return s.n.cluster.State(), adminError(err)
}

// AddPoint keeps a moment under a name.
func (s *backupService) AddPoint(ctx context.Context, r *pb.AddPointRequest) (*pb.AddPointResponse, error) {
	if err := command.CheckPointName(r.Name); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	st, err := s.agreed(ctx)
	if err != nil {
		return nil, err
	}
	if st.Format < fsm.PointsFormat {
		return nil, errNoPoints
	}
	at, err := s.n.pages.Position(ctx, pageapi.Position{Branch: r.Branch, LSN: pg.LSN(r.Lsn)}, resolveWait)
	if oldest := s.n.store.Oldest(at.Branch); err == nil && at.LSN < oldest && !st.IsPoint(at.Branch, at.LSN) {
		err = tooOld(at, oldest) // a lease keeps it, but may end at any time
	}
	if err != nil {
		return nil, status.Error(cmp.Or(positionCodes[pageapi.CodeOf(err)], codes.Internal), err.Error())
	}
	restorePoints, err := s.n.store.RestorePoints(at.Branch, r.Name)
	if err != nil {
		return nil, adminError(err)
	}
	if len(restorePoints) > 0 && restorePoints[0].End != at.LSN {
		return nil, status.Errorf(codes.FailedPrecondition, "a restore point named %q is at %s; choose another name, or add --name %[1]s to keep that point", r.Name, restorePoints[0].End)
	}
	p := command.Point{Name: r.Name, Branch: at.Branch, LSN: at.LSN}
	if last, _, err := s.n.store.Neighbours(at.Branch, at.LSN); err != nil {
		return nil, adminError(err)
	} else if last != nil {
		p.Time = last.Time
	}
	if _, err := s.n.cluster.Propose(ctx, &command.AddPoint{Point: p}); err != nil {
		return nil, adminError(err)
	}
	s.n.awaitRoot(ctx)
	p.Branch = st.Keeper(p.Branch, p.LSN)
	return &pb.AddPointResponse{Point: s.pointToWire(st, p)}, nil
}

// RemovePoint stops keeping a point.
func (s *backupService) RemovePoint(ctx context.Context, r *pb.RemovePointRequest) (*pb.RemovePointResponse, error) {
	st, err := s.agreed(ctx)
	if err != nil {
		return nil, err
	}
	p, ok := st.Points.Named(r.Name)
	switch {
	case !ok || p.LSN != pg.LSN(r.Lsn):
		return nil, status.Errorf(codes.NotFound, "no point named %q is kept at %s", r.Name, pg.LSN(r.Lsn))
	case p.Kind() != command.Named && st.SameOnMain(p.Branch, p.LSN) && p.LSN >= s.n.store.Oldest(st.Main):
		return nil, status.Errorf(codes.FailedPrecondition, "cannot remove %s: it is not below the horizon, so the retention policy would add it again", p.Name)
	}
	if _, err := s.n.cluster.Propose(ctx, &command.RemovePoint{Name: p.Name, LSN: p.LSN}); err != nil {
		return nil, adminError(err)
	}
	s.n.awaitRoot(ctx)
	return &pb.RemovePointResponse{}, nil
}

// ListPoints lists the kept points. It needs no quorum.
func (s *backupService) ListPoints(context.Context, *pb.ListPointsRequest) (*pb.ListPointsResponse, error) {
	return &pb.ListPointsResponse{Points: s.points(s.n.cluster.State())}, nil
}

// points lists the kept points, oldest first.
func (s *backupService) points(st *fsm.State) (list []*pb.KeptPoint) {
	for _, p := range st.Points {
		list = append(list, s.pointToWire(st, p))
	}
	slices.SortStableFunc(list, func(a, b *pb.KeptPoint) int {
		return cmp.Or(cmp.Compare(a.TimeUs, b.TimeUs), cmp.Compare(a.Lsn, b.Lsn))
	})
	return list
}

func (s *backupService) pointToWire(st *fsm.State, p command.Point) *pb.KeptPoint {
	return &pb.KeptPoint{
		Name: p.Name, Kind: string(p.Kind()), Branch: p.Branch, Lsn: uint64(p.LSN), TimeUs: int64(p.Time),
		BelowHorizon: p.LSN < max(st.Horizon(p.Branch).Planned, s.n.store.Oldest(p.Branch)),
	}
}
