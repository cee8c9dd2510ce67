package objectstore

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/duty"
	"everpage/cmd/node/internal/peer"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// nodeWithLosses is node n2, which reports the losses of a recovery.
type nodeWithLosses struct {
	pb.UnimplementedNodeServiceServer
}

func (nodeWithLosses) State(context.Context, *pb.StateRequest) (*pb.StateResponse, error) {
	health := &pb.NodeHealth{Duties: []*pb.Duty{{Name: string(duty.Recover)}}}
	return &pb.StateResponse{Progress: &pb.NodeProgress{Id: "n2", Health: health}}, nil
}

func TestLossesOnAnotherNodeStopCollection(t *testing.T) {
	c := startCluster(t, "host=primary")
	peers := peer.New(&link.Dialer{Plain: func(string) bool { return true }})
	defer peers.Close()
	o := Objects{cluster: c, Registry: NewRegistry(c, nil, peers, time.Hour, slog.New(slog.DiscardHandler))}
	o.opt.Data = t.TempDir()
	if err := o.checkNoLosses(t.Context()); err != nil {
		t.Fatal(err)
	}

	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	pb.RegisterNodeServiceServer(server, nodeWithLosses{})
	go func() { _ = server.Serve(l) }() // until Stop
	defer server.Stop()
	propose(t, c, &command.PutNode{ID: "n2", Name: "n2", PageAddress: l.Addr().String(), Format: fsm.Format})
	for range 60 { // on a busy machine, an answer may come too late to count
		if err = o.checkNoLosses(t.Context()); err != nil {
			break
		}
	}
	if err == nil || !strings.Contains(err.Error(), "losses of the recovery on node n2") {
		t.Errorf("%v, want a refusal that names n2", err)
	}
}
