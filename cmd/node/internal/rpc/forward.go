package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/cmd/node/internal/peer"
	"everpage/pageapi"
)

// A node that cannot answer for a source forwards the call to a host. It tries the next host only if the call has
// certainly not begun: there was no connection, or the host declined it. So no call is carried out twice.

// declinedTrailer is the metadata key by which a host says that it has not begun a forwarded call. Its value says
// whether waiting may help.
const (
	declinedTrailer = "everpage-declined"
	declinedForNow  = "starting"
	declinedForGood = "stopped"
)

// decline returns the error for a forwarded call that this node cannot answer either.
func decline(ctx context.Context, why error) error {
	value := declinedForGood
	if errors.Is(why, errStarting) || errors.Is(why, errUnknownSource) || errors.Is(why, errNotHost) { // it may not have heard yet
		value = declinedForNow
	}
	_ = grpc.SetTrailer(ctx, metadata.Pairs(declinedTrailer, value)) // fails only once the call has ended
	return pageapi.StatusError(why)
}

// mayForward reports whether another node may answer a call. A node means the very node that it calls.
func (c *call) mayForward(ctx context.Context, isHost bool) bool {
	return c.Forwardable() && !(c.PerHost && isHost) && pageapi.Caller(ctx).Role != pki.Node && !peer.Called(ctx) && !pageapi.Forwarded(ctx)
}

// forward returns the outcome of a call on another host, or else why no host has begun it. With onlyBest, it asks only
// live hosts that serve shards.
func (s *Server) forward(ctx context.Context, c *call, view *fsm.State, onlyBest bool) (outcome, refusal error) {
	var refusals []error
	for _, host := range s.otherHosts(view, onlyBest) {
		outcome, refusal := s.relay(ctx, c, view.Source, host.ID)
		if refusal != nil {
			refusals = append(refusals, fmt.Errorf("node %s: %w", host.Name, refusal))
			continue
		}
		if status.Code(outcome) == codes.Unavailable {
			outcome = status.Errorf(codes.Unavailable, "forwarded to node %s: %s", host.Name, status.Convert(outcome).Message())
		}
		return outcome, nil
	}
	if len(refusals) == 0 {
		return nil, errors.New("no other host is available")
	}
	return nil, fmt.Errorf("no other host is available:\n%w", errors.Join(refusals...))
}

// otherHosts lists the hosts of a source apart from this node: live ones first, then those that serve shards, then
// those that stay, then the lead.
func (s *Server) otherHosts(view *fsm.State, onlyBest bool) []fsm.Node {
	const (
		notLead = 1 << iota
		leaving
		noShards
		silent
	)
	serving, rank := servingNodes(view), map[string]int{}
	var hosts []fsm.Node
	for _, n := range view.Nodes {
		if alive, _ := s.cluster.Alive(n.ID); !alive {
			rank[n.ID] += silent
		}
		if !slices.Contains(serving, n.ID) {
			rank[n.ID] += noShards
		}
		if n.State != command.Active {
			rank[n.ID] += leaving
		}
		if n.ID != view.Source.Lead {
			rank[n.ID] += notLead
		}
		if n.ID != s.cluster.ID() && (!onlyBest || rank[n.ID] < noShards) {
			hosts = append(hosts, n)
		}
	}
	slices.SortStableFunc(hosts, func(a, b fsm.Node) int { return rank[a.ID] - rank[b.ID] })
	return hosts
}

// servingNodes lists the IDs of the nodes from which clients read a source's pages.
func servingNodes(view *fsm.State) (ids []string) {
	for _, a := range view.Map {
		for _, id := range a.Serving() {
			if !slices.Contains(ids, id) {
				ids = append(ids, id)
			}
		}
	}
	return ids
}

// relay sends a call to one host and passes its responses on. On the wire a unary call is a stream of one response.
func (s *Server) relay(ctx context.Context, c *call, source fsm.SourceInfo, host string) (outcome, refusal error) {
	_, response, err := messagesOf(c.method)
	if err != nil {
		return err, nil
	}
	conn, err := s.forwarding.For(source.Name).Conn(s.cluster.PageAddress(host))
	if err != nil {
		return nil, err
	}
	out, cancel := context.WithCancel(ctx)
	defer cancel()
	if out, err = pageapi.OnBehalfOf(out, pageapi.Caller(ctx)); err != nil {
		return nil, err
	}
	stream, err := conn.NewStream(out, &grpc.StreamDesc{ServerStreams: true}, c.method)
	if err != nil {
		return nil, errors.New(status.Convert(err).Message())
	}
	stream = pageapi.ExpectSource(stream, source.Name)
	if err := stream.SendMsg(c.request); err != nil && !errors.Is(err, io.EOF) { // after EOF, RecvMsg says why
		return err, nil
	}
	_ = stream.CloseSend() // never fails
	for first := true; ; first = false {
		m := response.New().Interface()
		err := stream.RecvMsg(m)
		if errors.Is(err, io.EOF) {
			return nil, nil
		}
		if err != nil {
			if declined := stream.Trailer()[declinedTrailer]; first && len(declined) > 0 {
				return nil, &declinedError{status.Convert(err).Message(), declined[0] == declinedForNow}
			}
			return err, nil
		}
		if first {
			nameSource(ctx, source)
		}
		if err := c.reply(m); err != nil {
			return err, nil
		}
	}
}

// declinedError is why a host has declined a call.
type declinedError struct {
	reason string
	forNow bool
}

func (e *declinedError) Error() string        { return e.reason }
func (e *declinedError) Is(target error) bool { return e.forNow && target == errStarting }

// messagesOf returns the types of a method's request and response.
func messagesOf(method string) (request, response protoreflect.MessageType, err error) {
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(strings.ReplaceAll(method[1:], "/", ".")))
	if err != nil {
		return nil, nil, err
	}
	m := d.(protoreflect.MethodDescriptor)
	if request, err = protoregistry.GlobalTypes.FindMessageByName(m.Input().FullName()); err != nil {
		return nil, nil, err
	}
	response, err = protoregistry.GlobalTypes.FindMessageByName(m.Output().FullName())
	return request, response, err
}
