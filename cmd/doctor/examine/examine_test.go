package examine

import (
	"context"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"everpage/cluster/link"
	"everpage/cmd/doctor"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// failingNode answers all probes with the error of fail.
type failingNode struct {
	pb.UnimplementedAdminServiceServer
	pb.UnimplementedBackupServiceServer

	server *grpc.Server
	fail   func(context.Context, *grpc.Server) error
}

func (n *failingNode) Attach(ctx context.Context, _ *pb.AttachRequest) (*pb.AttachResponse, error) {
	return nil, n.fail(ctx, n.server)
}

func (n *failingNode) Backups(context.Context, *pb.BackupsRequest) (*pb.BackupsResponse, error) {
	return &pb.BackupsResponse{}, nil
}

func (n *failingNode) ProbeStore(ctx context.Context, _ *pb.ProbeStoreRequest) (*pb.ProbeStoreResponse, error) {
	return nil, n.fail(ctx, n.server)
}

// startFailingNode returns a client of a failingNode, and the node's address.
func startFailingNode(t *testing.T, fail func(context.Context, *grpc.Server) error) (*pageapi.Client, string) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	n := &failingNode{server: grpc.NewServer(), fail: fail}
	pb.RegisterAdminServiceServer(n.server, n)
	pb.RegisterBackupServiceServer(n.server, n)
	go n.server.Serve(listener)
	t.Cleanup(n.server.Stop)
	address := listener.Addr().String()
	c, err := pageapi.NewClientWith([]string{address}, &link.Dialer{Plain: func(string) bool { return true }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c, address
}

func TestProbesDistinguishALostNode(t *testing.T) {
	unreachable := status.Error(codes.Unavailable, "connection refused")
	cases := []struct {
		name     string
		fail     func(context.Context, *grpc.Server) error
		nodeLost bool
	}{
		{name: "report", fail: func(context.Context, *grpc.Server) error { return unreachable }},
		{name: "report for a named source", fail: func(ctx context.Context, _ *grpc.Server) error {
			if err := grpc.SetHeader(ctx, metadata.Pairs(pageapi.SourceHeader, "billing")); err != nil {
				return err
			}
			return unreachable
		}},
		{name: "node ends", nodeLost: true, fail: func(ctx context.Context, server *grpc.Server) error {
			go server.Stop()
			<-ctx.Done()
			return ctx.Err()
		}},
	}
	for _, tc := range cases {
		t.Run(tc.name+"/object store", func(t *testing.T) {
			c, address := startFailingNode(t, tc.fail)
			s := storeOf(t.Context(), c, &pb.NodeStatus{Address: address}, true)
			if (s.NodeError != "") != tc.nodeLost || (s.Error != "") == tc.nodeLost {
				t.Errorf("the node's error is %q, and the object store's %q", s.NodeError, s.Error)
			}
		})
		t.Run(tc.name+"/primary", func(t *testing.T) {
			_, address := startFailingNode(t, tc.fail)
			conn, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()
			var r doctor.Report
			err = addPrimary(t.Context(), &r, pb.NewAdminServiceClient(conn), address)
			if (err != nil) != tc.nodeLost || (r.PrimaryError != "") == tc.nodeLost {
				t.Errorf("the node's error is %v, and the primary's %q", err, r.PrimaryError)
			}
		})
	}
}
