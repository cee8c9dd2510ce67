package peer

import (
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// slowNode pauses before each message.
type slowNode struct {
	pb.UnimplementedNodeServiceServer
	pause time.Duration
}

func (n slowNode) Propose(ctx context.Context, _ *pb.ProposeRequest) (*pb.ProposeResponse, error) {
	return &pb.ProposeResponse{}, retry.Sleep(ctx, n.pause)
}

func (n slowNode) FetchWAL(_ *pb.FetchWALRequest, out pb.NodeService_FetchWALServer) error {
	_ = retry.Sleep(out.Context(), n.pause)
	return out.Send(&pb.FetchWALResponse{})
}

func (n slowNode) FetchSmall(_ *pb.FetchSmallRequest, out pb.NodeService_FetchSmallServer) error {
	for _, b := range []byte("layer") {
		_ = retry.Sleep(out.Context(), n.pause)
		if err := out.Send(&pb.FetchSmallResponse{Data: []byte{b}}); err != nil {
			return err
		}
	}
	return nil
}

func TestStalledCalls(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, listener, server := t.Context(), bufconn.Listen(1<<16), grpc.NewServer()
		pb.RegisterNodeServiceServer(server, slowNode{pause: stallLimit * 3 / 2})
		go server.Serve(listener)
		defer server.Stop()
		conn, err := grpc.NewClient("passthrough:///slow", grpc.WithTransportCredentials(insecure.NewCredentials()),
			grpc.WithContextDialer(func(context.Context, string) (net.Conn, error) { return listener.Dial() }))
		if err != nil {
			t.Fatal(err)
		}
		p := New(nil)
		defer p.Close()
		p.conns["slow"] = connection{conn, limitStalls(conn)}

		fetch := func(consumerPause time.Duration) error {
			r, err := p.Metadata(ctx, "slow", 1)
			if err == nil {
				_ = retry.Sleep(ctx, consumerPause)
				_, err = io.ReadAll(r)
			}
			return err
		}
		// A stall doubles the limit for the retry, and a success resets it.
		for i, want := range []pageapi.Code{pageapi.Unavailable, pageapi.OK, pageapi.Unavailable, pageapi.OK} {
			if _, err := p.Propose(ctx, "slow", nil, false); pageapi.CodeOf(err) != want {
				t.Errorf("call %d: got %v, want %v", i, err, want)
			}
			if err := fetch(0); pageapi.CodeOf(err) != want {
				t.Errorf("stream %d: got %v, want %v", i, err, want)
			}
		}
		if err := fetch(time.Hour); err != nil {
			t.Errorf("a slow consumer: %v", err)
		}
		for _, follow := range []bool{false, true} {
			clear(p.conns["slow"].limited.doublings)
			w, err := p.WAL(ctx, "slow", 1, 1, 0, follow)
			if err != nil {
				t.Fatal(err)
			}
			if more, err := w.Next(); more || (err == nil) != follow {
				t.Errorf("silent WAL, follow %t: got %t, %v", follow, more, err)
			}
		}
	})
}
