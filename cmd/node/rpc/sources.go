package rpc

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/pki"
	"everpage/cmd/node/follow"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// AddSource implements pb.AdminServiceServer.
func (a *admin) AddSource(ctx context.Context, req *pb.AddSourceRequest) (*pb.AttachResponse, error) {
	err := command.CheckSourceName(req.Name)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if pageapi.Caller(ctx).Role != pki.Owner {
		if req.Conninfo, err = stream.FromElsewhere(req.Conninfo); err != nil {
			return nil, adminError(err)
		}
	}
	checks, err := follow.AddSource(ctx, a.n.follow, req.Name, req.Conninfo, req.DryRun)
	if err != nil {
		return nil, adminError(withMissing(err, checks))
	}
	return &pb.AttachResponse{Checks: checksToWire(checks), Recorded: !req.DryRun}, nil
}

// ListSources implements pb.AdminServiceServer.
func (a *admin) ListSources(ctx context.Context, _ *pb.ListSourcesRequest) (*pb.ListSourcesResponse, error) {
	resp := &pb.ListSourcesResponse{}
	for _, s := range a.n.cluster.State().Views() {
		if !pageapi.Caller(ctx).MaySee(s.SourceName()) {
			continue
		}
		x := &pb.SourceStatus{Name: s.SourceName(), Phase: string(s.Phase()), Primary: s.Follow.Primary, Major: uint32(s.SystemOf(0).Major), Retention: s.Kept().String()}
		for _, n := range s.Nodes {
			x.Nodes = append(x.Nodes, n.Name)
		}
		resp.Sources = append(resp.Sources, x)
	}
	return resp, nil
}
