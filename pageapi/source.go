package pageapi

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"everpage/cluster/pki"
	"everpage/pageapi/access"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// SourceHeader is the gRPC metadata key that names the source of a call. Without it a call is about the source
// "default", or about the only source. A response for any source but "default" names it under the same key.
const SourceHeader = "everpage-source"

// DefaultSource is the name of a source that was not given another one.
const DefaultSource = "default"

// chosenSource is the source that a client reads.
type chosenSource struct {
	name string // empty until the caller or a node has named one
}

// UseSource directs all of the client's calls to one source, and must precede them. Without it, the client keeps the
// source that the cluster first chooses for it.
func (c *Client) UseSource(name string) { c.source.Store(&chosenSource{name: name}) }

// Source returns the name of the client's source. It is empty while neither UseSource nor a node has named one.
func (c *Client) Source() string { return c.source.Load().name }

// adoptSource checks which source a shard map is of.
func (c *Client) adoptSource(from *node, w *pb.GetShardMapResponse) error {
	told := chosenSource{cmp.Or(w.Source, DefaultSource)}
	for {
		switch have := c.source.Load(); {
		case have.name != "" && have.name != told.name:
			return Errorf(Unavailable, "node %s responded for source %q instead of %q", from.address, told.name, have.name)
		case have.name == "" && w.SourceUnused, *have == told, c.source.CompareAndSwap(have, &told):
			return nil
		}
	}
}

// sourceOptions make a connection name a source in each call, and refuse a response that is not for that source.
func sourceOptions(name func() string) []grpc.DialOption {
	// A response does not name the default source. A shard map names its source itself.
	checked := func(source, method string) bool {
		return source != "" && source != DefaultSource && method != pb.PageService_GetShardMap_FullMethodName &&
			access.Table[methodOf(method)].Scope != access.WholeCluster
	}
	unary := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		ctx, source := withSource(ctx, name())
		if !checked(source, method) {
			return invoke(ctx, method, req, reply, cc, opts...)
		}
		var header metadata.MD
		if err := invoke(ctx, method, req, reply, cc, append(opts, grpc.Header(&header))...); err != nil {
			return err
		}
		return checkSource(header, source)
	}
	stream := func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
		ctx, source := withSource(ctx, name())
		s, err := open(ctx, desc, cc, method, opts...)
		if err != nil || !checked(source, method) {
			return s, err
		}
		return ExpectSource(s, source), nil
	}
	return []grpc.DialOption{grpc.WithUnaryInterceptor(unary), grpc.WithStreamInterceptor(stream)}
}

func checkSource(header metadata.MD, source string) error {
	if !slices.Equal(header[SourceHeader], []string{source}) {
		return status.Errorf(codes.Unavailable, "the response is not for source %q", source)
	}
	return nil
}

// ExpectSource makes a stream fail unless its messages are for a source, which must not be the default one.
func ExpectSource(s grpc.ClientStream, source string) grpc.ClientStream {
	return &sourceStream{s, source}
}

type sourceStream struct {
	grpc.ClientStream
	source string
}

// RecvMsg implements grpc.ClientStream.
func (s *sourceStream) RecvMsg(m any) error {
	if err := s.ClientStream.RecvMsg(m); err != nil {
		return err
	}
	header, _ := s.Header() // it precedes the message
	return checkSource(header, s.source)
}

// WithSource names a source in the gRPC calls that are made with the context, unless that names one already. Unlike
// UseSource it does not check the response.
func WithSource(ctx context.Context, name string) context.Context {
	ctx, _ = withSource(ctx, name)
	return ctx
}

// withSource also returns the name that the context has then.
func withSource(ctx context.Context, name string) (context.Context, string) {
	if md, _ := metadata.FromOutgoingContext(ctx); len(md[SourceHeader]) > 0 {
		return ctx, md[SourceHeader][0]
	}
	if name == "" {
		return ctx, ""
	}
	return metadata.AppendToOutgoingContext(ctx, SourceHeader, name), name
}

// NamedSource returns the source that an incoming call names; empty if it names none.
func NamedSource(ctx context.Context) (string, error) {
	switch names := metadata.ValueFromIncomingContext(ctx, SourceHeader); len(names) {
	case 0:
		return "", nil
	case 1:
		return names[0], nil
	}
	return "", Errorf(Invalid, "a call can name only one source")
}

// WithSources makes the server pass each page read to the server that route returns for its source. The name is empty
// if the request has none.
func (s *Server) WithSources(route func(who pki.Identity, source string) (*Server, error)) *Server {
	s.route = route
	return s
}

func (s *Server) serverOf(who pki.Identity, source string) (*Server, error) {
	if s.route == nil {
		return s, nil
	}
	return s.route(who, source)
}

// StatusError turns an error with a Code into the error of a gRPC call.
func StatusError(err error) error { return toGRPC(err) }

// callerHeader is the gRPC metadata key under which a node names the client whose call it forwards.
const callerHeader = "everpage-caller-bin"

// OnBehalfOf returns a context whose gRPC calls are marked as forwarded for the client who.
func OnBehalfOf(ctx context.Context, who pki.Identity) (context.Context, error) {
	b, err := json.Marshal(who)
	return metadata.AppendToOutgoingContext(ctx, callerHeader, string(b)), err
}

// Forwarded reports whether another node has forwarded an incoming call. Caller is then the client of that node.
func Forwarded(ctx context.Context) bool {
	return len(metadata.ValueFromIncomingContext(ctx, callerHeader)) > 0
}

// callerOf returns whom an incoming call is from: the peer, or the client that the peer names.
func callerOf(ctx context.Context, peer pki.Identity, method string) (pki.Identity, error) {
	claims := metadata.ValueFromIncomingContext(ctx, callerHeader)
	if len(claims) == 0 {
		return peer, nil
	}
	var client pki.Identity
	if len(claims) > 1 || json.Unmarshal([]byte(claims[0]), &client) != nil {
		return peer, Errorf(Invalid, "invalid metadata %s", callerHeader)
	}
	return access.Delegate(peer, client, method)
}
