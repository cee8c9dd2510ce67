package pageapi

import (
	"context"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// slowList is a listing of one message, which arrives after a delay.
type slowList struct {
	grpc.ClientStream
	ctx     context.Context
	delay   time.Duration
	message *pb.ListRelationsResponse // nil once it was received
}

func (s *slowList) Recv() (*pb.ListRelationsResponse, error) {
	if err := s.ctx.Err(); err != nil {
		return nil, err
	}
	if s.message == nil {
		return nil, io.EOF
	}
	m := s.message
	s.message = nil
	return m, retry.Sleep(s.ctx, s.delay)
}

// discardedList is the server's end of a listing that nobody receives.
type discardedList struct{ grpc.ServerStream }

func (discardedList) Send(*pb.ListRelationsResponse) error { return nil }

func TestSilenceInAListing(t *testing.T) {
	req := &pb.ListRelationsRequest{}
	message := &pb.ListRelationsResponse{Last: true}
	out := parts[pb.ListRelationsResponse, *pb.ListRelationsResponse]{method: "ListRelations", req: req, stream: discardedList{}}
	if err := out.send(message); err != nil { // adds the checksum
		t.Fatal(err)
	}
	const slow, hung = 5 * silence, time.Hour
	for name, test := range map[string]struct {
		nodes  [2]time.Duration
		reader time.Duration
		asked  string
		want   Code
	}{
		"the reader is slow":     {reader: hung, asked: "a"},
		"one node hangs":         {nodes: [2]time.Duration{hung, 0}, asked: "ab"},
		"all nodes are slow":     {nodes: [2]time.Duration{slow, slow}, asked: "aba"},
		"one hangs, one is slow": {nodes: [2]time.Duration{hung, slow}, asked: "abab"},
		"all nodes hang":         {nodes: [2]time.Duration{hung, hung}, asked: "abab", want: Unavailable},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := []*node{{address: "a"}, {address: "b"}}
				for _, n := range nodes {
					n.suspect.Store(true) // so that no probe starts
				}
				asked := ""
				l := listing[pb.ListRelationsResponse, *pb.ListRelationsResponse]{
					method:  out.method,
					request: func() proto.Message { return req },
					open: func(ctx context.Context, n *node, _ proto.Message) (grpc.ServerStreamingClient[pb.ListRelationsResponse], error) {
						asked += n.address
						return &slowList{ctx: ctx, delay: test.nodes[slices.Index(nodes, n)], message: message}, nil
					},
					begin: func() {},
					each:  func(*pb.ListRelationsResponse) error { return retry.Sleep(t.Context(), test.reader) },
				}
				err := l.run(t.Context(), &Client{}, nodes)
				if CodeOf(err) != test.want || asked != test.asked {
					t.Errorf("asked %q, want %q; error: %v", asked, test.asked, err)
				}
			})
		})
	}
}
