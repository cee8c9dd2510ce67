package pageapi

import (
	"context"
	"net"

	"google.golang.org/grpc"

	"everpage/cluster/pki"
	"everpage/pageapi/quota"
)

// open lets everybody in.
type open struct{}

func (open) Admit(raw net.Conn) (net.Conn, pki.Identity, error) {
	return raw, pki.Known(pki.Owner, raw.RemoteAddr().String()), nil
}

// OpenOptions are those of a server without certificates. pages may be nil.
func OpenOptions(ctx context.Context, pages *Server) []grpc.ServerOption {
	return limitedOptions(ctx, pages, quota.New(DefaultLimits()))
}

// limitedOptions is OpenOptions with the test's own quota.
func limitedOptions(ctx context.Context, pages *Server, q *quota.Quota) []grpc.ServerOption {
	return ServerOptions(ctx, pages, q, open{}, func(pki.Identity, net.Addr, string, error) {})
}
