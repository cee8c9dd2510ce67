package rpc

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// RemoveSource implements pb.AdminServiceServer. It needs only the cluster's state, so any node can answer.
func (a *admin) RemoveSource(ctx context.Context, req *pb.RemoveSourceRequest) (*pb.RemoveSourceResponse, error) {
	if err := command.CheckSourceName(req.Name); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if err := a.n.cluster.ReadBarrier(ctx); err != nil {
		return nil, adminError(err)
	}
	whole := a.n.cluster.State()
	source, ok := whole.FindSource(req.Name)
	s := whole.View(source.ID)
	switch {
	case !ok || !s.InUse():
		return nil, status.Errorf(codes.NotFound, `source %q does not exist; run "everpage source list" to see the sources`, req.Name)
	case source.Purging():
		return nil, status.Errorf(codes.FailedPrecondition, "source %q was removed more than a day ago, and its data is being deleted", req.Name)
	}
	if err := fsm.RefuseRemoval(s); err != nil { // before the caller detaches the primary
		return nil, adminError(err)
	}
	if err := fsm.RefuseMounted(s.Leases, func(fsm.Lease) bool { return !req.Undo && !req.Force }); err != nil {
		return nil, adminError(err)
	}
	resp := &pb.RemoveSourceResponse{Leases: uint32(len(s.Leases)), Removed: source.Removed > 0}
	if s.Follow.HasPrimary() {
		resp.Primary = s.Follow.Primary
	}
	for _, p := range s.Points {
		resp.Points = append(resp.Points, p.Name)
	}
	resp.Hours = uint32(max(1, command.DroppedHours+1-max(source.Removed, 1)))
	if req.DryRun {
		return resp, nil
	}
	if _, err := a.n.cluster.Source(source.ID).Propose(ctx, &command.RemoveSource{Undo: req.Undo, Force: req.Force}); err != nil {
		return nil, adminError(err)
	}
	if n := a.n.opt.Server.hosted.get(source.ID).services; n != nil {
		n.awaitRoot(ctx)
	}
	return resp, nil
}
