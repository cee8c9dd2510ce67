// Package pagetest serves fake pages to tests.
package pagetest

import (
	"net"
	"testing"

	"google.golang.org/grpc"

	"everpage/cluster/pki"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/quota"
)

// Serve answers everybody on a listener, without TLS, until the test ends.
func Serve(t testing.TB, l net.Listener, pages *pageapi.Server, admin pb.AdminServiceServer) {
	audit := func(pki.Identity, net.Addr, string, error) {}
	server := grpc.NewServer(pageapi.ServerOptions(t.Context(), pages, quota.New(pageapi.DefaultLimits()), open{}, audit)...)
	pb.RegisterPageServiceServer(server, pages)
	pb.RegisterAdminServiceServer(server, admin)
	go func() { _ = server.Serve(l) }() // until Stop
	t.Cleanup(server.Stop)
}

type open struct{}

func (open) Admit(raw net.Conn) (net.Conn, pki.Identity, error) {
	return raw, pki.Known(pki.Owner, raw.RemoteAddr().String()), nil
}
