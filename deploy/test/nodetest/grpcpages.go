package nodetest

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// pageReader has the signature of pageapi.Client.Pages.
type pageReader = func(context.Context, pageapi.Position, pg.RelFork, []pg.BlockNumber, []byte) (pg.LSN, error)

func (n *Node) dialGRPC() (*grpc.ClientConn, error) {
	dialer, err := Dialer()
	if err != nil {
		return nil, err
	}
	return grpc.NewClient("passthrough:///"+n.address, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithContextDialer(dialer.Dial))
}

// relationsOverGRPC is pageapi.Client.Relations for a single node, which need not pack its list.
func (n *Node) relationsOverGRPC(ctx context.Context, at pageapi.Position, fn func(pg.RelFork, pg.BlockNumber) error) (pg.LSN, error) {
	conn, err := n.dialGRPC()
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	stream, err := pb.NewPageServiceClient(conn).ListRelations(ctx, &pb.ListRelationsRequest{At: &pb.Position{Lsn: uint64(at.LSN)}})
	if err != nil {
		return 0, err
	}
	for {
		part, err := stream.Recv()
		if err != nil {
			return 0, err
		}
		for _, r := range part.Relations {
			file := pg.RelFileLocator{Spc: r.Rel.Spc, DB: r.Rel.Db, Rel: r.Rel.Rel}
			if err := fn(pg.RelFork{RelFileLocator: file, Fork: pg.ForkNumber(r.Rel.Fork)}, r.Blocks); err != nil {
				return 0, err
			}
		}
		if part.Last {
			return pg.LSN(part.Lsn), nil
		}
	}
}

// pagesOverGRPC is a pageReader for a single node, which need not know the frame protocol.
func (n *Node) pagesOverGRPC(ctx context.Context, at pageapi.Position, f pg.RelFork, blocks []pg.BlockNumber, dst []byte) (pg.LSN, error) {
	conn, err := n.dialGRPC()
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	stream, err := pb.NewPageServiceClient(conn).GetPages(ctx)
	if err != nil {
		return 0, err
	}
	rel := &pb.RelFork{Spc: f.Spc, Db: f.DB, Rel: f.Rel, Fork: uint32(f.Fork)}
	if err := stream.Send(&pb.GetPagesRequest{At: &pb.Position{Lsn: uint64(at.LSN)}, Rel: rel, Blocks: blocks}); err != nil {
		return 0, err
	}
	resp, err := stream.Recv()
	if err != nil {
		return 0, err
	}
	if copy(dst, resp.Pages) != len(dst) {
		return 0, fmt.Errorf("the node has answered %v", resp.Status)
	}
	return pg.LSN(resp.Lsn), nil
}
