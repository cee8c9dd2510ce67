package rpc

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/backup"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// positionCodes are the codes of the reasons for which a position cannot be read.
var positionCodes = map[pageapi.Code]codes.Code{
	pageapi.NotFound: codes.NotFound, pageapi.OutOfWindow: codes.OutOfRange, pageapi.Unavailable: codes.Unavailable, pageapi.Corrupt: codes.DataLoss,
}

// agreed returns a state that has everything that was agreed before the call.
func (s *backupService) agreed(ctx context.Context) (*fsm.State, error) {
	err := s.n.cluster.ReadBarrier(ctx)
	return s.n.cluster.State(), adminError(err)
}

// recorder returns the service of the leader if that is another node and there is an object store, or else nil. Only
// the leader writes roots and archives WAL, so only it can wait for them.
func (s *backupService) recorder() pb.BackupServiceClient {
	address := s.n.cluster.PageAddress(s.n.cluster.Leader())
	if !s.n.hasBackup(s.n.cluster.State()) || s.n.cluster.IsLeader() || s.n.cluster.Leader() == s.n.cluster.ID() || address == "" {
		return nil
	}
	leader, err := s.n.peers.Backup(address)
	if err != nil {
		return nil
	}
	return leader
}

// recordWait bounds the wait for the object store of a request without a deadline.
const recordWait = time.Minute

// halfOf returns a context that ends when half of a request's time has passed, so that the response still arrives.
func halfOf(ctx context.Context) (context.Context, context.CancelFunc) {
	if deadline, ok := ctx.Deadline(); ok {
		return context.WithTimeout(ctx, time.Until(deadline)/2)
	}
	return context.WithTimeout(ctx, recordWait)
}

// awaitRecorded waits until a recovery from the object store would have the present policy and points, and the WAL up
// to p unless that is nil. If it gives up, it returns a warning. Unlike a lease, a point has no holder to ask again.
func (s *backupService) awaitRecorded(ctx context.Context, p *command.Point) (warning string) {
	const notYet = "the cluster has agreed, but the object store does not have %s yet, so the loss of all nodes would undo this; " +
		`the upload is retried, and "everpage backup now" waits for it`
	n := s.n
	if !n.hasBackup(n.cluster.State()) {
		return ""
	}
	ctx, cancel := halfOf(ctx)
	defer cancel()
	if n.objects == nil || !n.cluster.IsLeader() || !n.saver.await(ctx, n.cluster.State().Index) {
		return fmt.Sprintf(notYet, "the change")
	}
	for p != nil {
		reach, _ := n.objects.Recoverable(ctx) // a lasting error ends in the warning
		if backup.ReachesFork(reach[p.Branch].End, p.LSN) {
			break
		}
		n.follow.Archiver.Hurry()
		if retry.Sleep(ctx, 50*time.Millisecond) != nil {
			return fmt.Sprintf(notYet, "the history up to the point")
		}
	}
	return ""
}

// AddPoint keeps a moment under a name.
func (s *backupService) AddPoint(ctx context.Context, r *pb.AddPointRequest) (*pb.AddPointResponse, error) {
	if err := command.CheckPointName(r.Name); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if leader := s.recorder(); leader != nil {
		return leader.AddPoint(ctx, r)
	}
	st, err := s.agreed(ctx)
	if err != nil {
		return nil, err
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
	p.Branch = st.Keeper(p.Branch, p.LSN)
	return &pb.AddPointResponse{Point: s.pointToWire(st, p), Warning: s.awaitRecorded(ctx, &p)}, nil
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
	case s.n.retention.WouldAddAgain(st, p):
		return nil, status.Errorf(codes.FailedPrecondition, "cannot remove %s: the retained history still covers it, so the retention policy would add it again", p.Name)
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
		BelowHorizon: st.Horizon(p.Branch).Excludes(p.LSN) || p.LSN < s.n.store.Oldest(p.Branch),
	}
}
