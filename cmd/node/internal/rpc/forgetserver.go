package rpc

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cmd/node/internal/slotkeeper"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/stream"
)

// ForgetServer implements pb.AdminServiceServer.
func (a *admin) ForgetServer(ctx context.Context, req *pb.ForgetServerRequest) (*pb.ForgetServerResponse, error) {
	slots, err := slotkeeper.Forget(ctx, a.n.cluster, req.Address)
	if err != nil {
		return nil, adminError(err)
	}
	if len(slots) == 0 {
		return nil, status.Errorf(codes.NotFound, `no slots remain on a former primary at that address; "everpage doctor" names such servers`)
	}
	return &pb.ForgetServerResponse{Slots: slots, Sql: stream.DropSlotSQL(slots...)}, nil
}
