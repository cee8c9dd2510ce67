package pageapi

import (
	"context"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	protobuf "google.golang.org/protobuf/proto"

	"everpage/cluster/pki"
	"everpage/pageapi/quota"
	"everpage/wal/pg"
)

// ServerOptions returns the options of a gRPC server whose clients door authenticates, and q limits. If pages is not nil,
// it also serves frame protocol connections, and ctx must be done before the gRPC server can be stopped. audit is
// called for each denied call, and for each mutating call whether or not it succeeds.
func ServerOptions(
	ctx context.Context, pages *Server, q *quota.Quota, door Door, audit func(who pki.Identity, from net.Addr, method string, err error),
) []grpc.ServerOption {
	l := &limiter{ctx: ctx, pages: pages, q: q, door: door, audit: audit}
	return append(l.options(),
		grpc.ForceServerCodecV2(meteredCodec{encoding.GetCodecV2(proto.Name), l}),
		grpc.ChainUnaryInterceptor(func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
			resp, err := handle(ctx, req)
			return resp, validError(err)
		}),
		grpc.ChainStreamInterceptor(func(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
			return validError(handle(srv, s))
		}),
		grpc.InitialWindowSize(requestWindow), grpc.InitialConnWindowSize(4*requestWindow), // of requests, which are small
		grpc.KeepaliveParams(keepalive.ServerParameters{Time: 30 * time.Second, Timeout: 10 * time.Second}),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true}))
}

// requestWindow is how many bytes of requests a client may send ahead.
const requestWindow = 64 << 10

// meteredCodec is gRPC's protobuf codec, except that large responses are sent from buffers that count against the quota
// until gRPC has written them.
type meteredCodec struct {
	encoding.CodecV2
	limits *limiter
}

// pagesField is the field number of GetPagesResponse.pages.
const pagesField = 6

// Marshal implements encoding.CodecV2.
func (c meteredCodec) Marshal(v any) (mem.BufferSlice, error) {
	if a, ok := v.(*pagesAnswer); ok {
		head, err := protobuf.Marshal(a.toWire())
		if err != nil || a.pages == nil {
			return mem.BufferSlice{mem.SliceBuffer(head)}, err
		}
		// Fields may come in any order, so the pages follow the rest of the message in the buffer that they were read into.
		head = protowire.AppendVarint(protowire.AppendTag(head, pagesField, protowire.BytesType), uint64(a.pages.Len()))
		out := mem.BufferSlice{mem.SliceBuffer(head), a.pages}
		a.pages = nil
		return out, nil
	}
	if out, ok := c.limits.marshal(v); ok {
		return out, nil
	}
	b, err := c.CodecV2.Marshal(v)
	if m, ok := v.(protobuf.Message); ok && err != nil { // protobuf strings must be UTF-8; texts from PostgreSQL need not be
		return c.CodecV2.Marshal(pg.ValidText(protobuf.Clone(m)))
	}
	return b, err
}
