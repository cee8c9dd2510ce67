package rpc

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster/command"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/primaryconf"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// AddSource implements pb.AdminServiceServer.
func (a *admin) AddSource(ctx context.Context, req *pb.AddSourceRequest) (*pb.AttachResponse, error) {
	err := command.CheckSourceName(req.Name)
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	if req.Empty {
		return &pb.AttachResponse{}, a.n.addEmptySource(ctx, req.Name)
	}
	if pageapi.Caller(ctx).Role != pki.Owner {
		if req.Conninfo, err = stream.FromElsewhere(req.Conninfo); err != nil {
			return nil, adminError(err)
		}
	}
	checks, err := a.n.follow.Attacher.AddSource(ctx, req.Name, req.Conninfo, pg.ServerKind(req.Kind), req.DryRun)
	if err != nil {
		return nil, adminError(withMissing(err, checks))
	}
	resp := &pb.AttachResponse{Checks: checksToWire(checks), Recorded: !req.DryRun, Kind: req.Kind}
	if pg.ServerKind(req.Kind) != pg.KindReplay {
		resp.SortOrder = primaryconf.TrySortOrder(ctx, a.n.opt.Connector, req.Conninfo)
	}
	return resp, nil
}
