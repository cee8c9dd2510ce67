package pageapi

import (
	"cmp"
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"everpage/cluster/pki"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// SourceHeader is the gRPC metadata key that names the source of a call. Without it a call is about the source
// "default", or about the only source.
const SourceHeader = "everpage-source"

// DefaultSource is the name of the source that a cluster follows unless it is told another name.
const DefaultSource = "default"

// chosenSource is the source that a client reads.
type chosenSource struct {
	name      string // empty until the caller or a node has named one
	confirmed bool   // a node has named it, so all nodes know of sources
}

// UseSource makes all of the client's calls about one source. It must precede them. A client that names none stays with
// the source that the cluster first chooses for it.
func (c *Client) UseSource(name string) { c.source.Store(&chosenSource{name: name}) }

// Source is the name of the client's source. It is empty while neither UseSource nor a node has named one.
func (c *Client) Source() string { return c.source.Load().name }

// adoptSource checks which source a shard map is of. A node of an older release ignores SourceHeader and names none.
func (c *Client) adoptSource(from *node, w *pb.GetShardMapResponse) error {
	for {
		have, told := c.source.Load(), w.Source
		switch {
		case have.name != "" && told == "" && have.name != DefaultSource:
			return Errorf(NotFound, "source %q does not exist: node %s does not support multiple sources", have.name, from.address)
		case have.name != "" && have.name != cmp.Or(told, DefaultSource):
			return Errorf(Unavailable, "node %s responded for source %q instead of %q", from.address, told, have.name)
		case told == "", have.name == "" && w.SourceUnused, have.confirmed, c.source.CompareAndSwap(have, &chosenSource{told, true}):
			return nil
		}
	}
}

// sourceOptions make a connection name a source in each call.
func sourceOptions(name func() string) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return invoke(WithSource(ctx, name()), method, req, reply, cc, opts...)
		}),
		grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			return open(WithSource(ctx, name()), desc, cc, method, opts...)
		}),
	}
}

// WithSource names a source in the gRPC calls that are made with the context, unless that names one already. Unlike
// UseSource it does not check that the node knows of sources.
func WithSource(ctx context.Context, name string) context.Context {
	if md, _ := metadata.FromOutgoingContext(ctx); name == "" || len(md[SourceHeader]) > 0 {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, SourceHeader, name)
}

// WithSources makes the server pass each framed page read to the server that route returns for its source. The name is
// empty if the request has none.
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
