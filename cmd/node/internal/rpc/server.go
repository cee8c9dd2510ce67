package rpc

import (
	"context"
	"log/slog"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"everpage/cluster"
	"everpage/cluster/link"
	"everpage/cmd/node/internal/peer"
	"everpage/pageapi"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/quota"
)

// Server accepts a node's connections, and routes each call to the Services of its source.
type Server struct {
	cluster   *cluster.Cluster
	door      *link.Door
	log       *slog.Logger
	strangers *slog.Logger // for what anybody can cause
	clients   *quota.Quota
	hosted    hosted
	// forwarding has connections of its own, because a node closes one on which responses remain unread.
	forwarding *peer.Peers
}

// NewServer answers nothing until it is served. The Services of the default source must be added before that.
func NewServer(c *cluster.Cluster, door *link.Door, log *slog.Logger) *Server {
	return &Server{cluster: c, door: door, log: log, strangers: quota.Log(log), clients: quota.New(pageapi.DefaultLimits())}
}

// Clients tells what clients have in use.
func (s *Server) Clients() quota.Usage { return s.clients.Usage() }

// services are the gRPC services of a node, each with its implementation for one source.
var services = []struct {
	desc *grpc.ServiceDesc
	of   func(*Services) any
}{
	{&pb.PageService_ServiceDesc, func(n *Services) any { return n.pageServer }},
	{&pb.AdminService_ServiceDesc, func(n *Services) any { return &admin{n: n} }},
	{&pb.BackupService_ServiceDesc, func(n *Services) any { return &backupService{n: n} }},
	{&pb.BranchService_ServiceDesc, func(n *Services) any { return newBranchService(n) }},
	{&pb.NodeService_ServiceDesc, func(n *Services) any { return &nodeService{n: n} }},
}

// stopWait is how long requests under way may take when the node stops.
const stopWait = 2 * time.Second

// Serve answers on all listeners until ctx ends.
func (s *Server) Serve(ctx context.Context, listeners []net.Listener) error {
	home := s.hosted.get("").services
	s.forwarding = home.peers.Separate()
	defer s.forwarding.Close()
	options := pageapi.ServerOptions(ctx, home.pageServer.WithSources(s.routePages).WithWAL(s.acceptWAL), s.clients, s.door, s.audit)
	g := grpc.NewServer(append(options, grpc.ChainUnaryInterceptor(s.routeUnary), grpc.ChainStreamInterceptor(s.routeStream))...)
	for _, service := range services {
		g.RegisterService(service.desc, service.of(home))
	}
	return serve(ctx, g, listeners)
}

// ServeMembership is like Serve, but needs no Services, and answers only the calls by which nodes change the cluster's state.
func (s *Server) ServeMembership(ctx context.Context, listeners []net.Listener) error {
	refuseOthers := grpc.UnknownServiceHandler(func(any, grpc.ServerStream) error {
		return status.Error(codes.Unavailable, "the node waits until all nodes run release 0.8 or later")
	})
	g := grpc.NewServer(append(pageapi.ServerOptions(ctx, nil, s.clients, s.door, s.audit), refuseOthers)...)
	membership := pb.NodeService_ServiceDesc
	membership.Streams = nil
	membership.Methods = slices.DeleteFunc(slices.Clone(membership.Methods), func(m grpc.MethodDesc) bool {
		return m.MethodName != "Join" && m.MethodName != "Propose"
	})
	g.RegisterService(&membership, &nodeService{n: &Services{cluster: s.cluster}})
	return serve(ctx, g, listeners)
}

func serve(ctx context.Context, g *grpc.Server, listeners []net.Listener) error {
	served := make(chan error, len(listeners))
	for _, l := range listeners {
		go func() { served <- g.Serve(l) }()
	}
	select {
	case err := <-served:
		return err
	case <-ctx.Done():
	}
	hard := time.AfterFunc(stopWait, g.Stop)
	defer hard.Stop()
	g.GracefulStop()
	for range listeners {
		<-served
	}
	return ctx.Err()
}
