package rpc

import (
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/pageapi"
	"everpage/pageapi/access"
)

// route describes one gRPC method.
type route struct {
	scope access.Scope
	of    func(*Services) any
	unary grpc.MethodHandler // nil for a stream
}

// routes are by full method name.
var routes = func() map[string]route {
	all := map[string]route{}
	for _, service := range services {
		add := func(method string, unary grpc.MethodHandler) {
			full := service.desc.ServiceName + "/" + method
			all["/"+full] = route{access.Table[strings.TrimPrefix(full, "everpage.v1.")].Scope, service.of, unary}
		}
		for _, m := range service.desc.Methods {
			add(m.MethodName, m.Handler)
		}
		for _, m := range service.desc.Streams {
			add(m.StreamName, nil)
		}
	}
	return all
}()

func (s *Server) routeUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handleAtHome grpc.UnaryHandler) (any, error) {
	r := routes[info.FullMethod]
	n, err := s.await(ctx, r.scope)
	switch {
	case err != nil:
		return nil, pageapi.StatusError(err)
	case n.source.ID == "":
		return handleAtHome(ctx, req)
	}
	decode := func(into any) error {
		proto.Merge(into.(proto.Message), req.(proto.Message))
		return nil
	}
	return r.unary(r.of(n), ctx, decode, nil)
}

func (s *Server) routeStream(_ any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	r := routes[info.FullMethod]
	n, err := s.await(stream.Context(), r.scope)
	if err != nil {
		return pageapi.StatusError(err)
	}
	return handle(r.of(n), stream)
}

// routePages routes a framed read. It must not wait.
func (s *Server) routePages(who pki.Identity, name string) (*pageapi.Server, error) {
	n, _, err := s.find(who, name, access.OneSource)
	if err != nil {
		return nil, err
	}
	return n.pageServer, nil
}

// Another node may have heard of a new source a moment before this one, which then has to open it.
const (
	unknownWait = 500 * time.Millisecond
	startWait   = 10 * time.Second
)

var (
	errUnknownSource = errors.New("does not exist")
	errStarting      = errors.New("is still starting")
)

// await finds the Services for a call.
func (s *Server) await(ctx context.Context, scope access.Scope) (*Services, error) {
	name := ""
	if values := metadata.ValueFromIncomingContext(ctx, pageapi.SourceHeader); len(values) > 1 {
		return nil, pageapi.Errorf(pageapi.Invalid, "a call can name only one source")
	} else if len(values) == 1 {
		name = values[0]
	}
	for began := time.Now(); ; {
		_, agreed := s.cluster.Watch()
		n, started, err := s.find(pageapi.Caller(ctx), name, scope)
		var patience time.Duration
		switch {
		case errors.Is(err, errUnknownSource):
			patience = unknownWait
		case errors.Is(err, errStarting):
			patience = startWait
		default:
			return n, err
		}
		select {
		case <-agreed:
		case <-started:
		case <-ctx.Done():
			return nil, err
		case <-time.After(patience - time.Since(began)):
			return nil, err
		}
	}
}

// find returns the Services for a caller who names a source, or none. started is closed when a source starts or stops.
func (s *Server) find(who pki.Identity, name string, scope access.Scope) (_ *Services, started <-chan struct{}, _ error) {
	state := s.cluster.State()
	source, err := choose(state, who, name, scope)
	if err != nil {
		return nil, nil, err
	}
	x, started := s.hosted.watch(source.ID)
	switch {
	case x.services != nil:
		return x.services, started, nil
	case x.failure != nil:
		return nil, started, pageapi.Errorf(pageapi.Unavailable, "source %q has stopped on this node: %w", source.Name, x.failure)
	case source.Host(s.cluster.ID()) == nil:
		return nil, started, pageapi.Errorf(pageapi.Unavailable, "this node does not host source %q", source.Name)
	}
	return nil, started, pageapi.Errorf(pageapi.Unavailable, "source %q %w on this node", source.Name, errStarting)
}

// choose decides which source a call is about.
func choose(state *fsm.State, _ pki.Identity, name string, scope access.Scope) (fsm.SourceInfo, error) {
	if scope == access.WholeCluster {
		return state.Source, nil
	}
	if name == "" {
		switch names := state.Candidates(func(string) bool { return true }); {
		case scope == access.BetweenNodes, len(names) == 0, len(names) > 1 && scope == access.SourceOrCluster:
			name = command.DefaultSource
		case len(names) == 1:
			name = names[0]
		default:
			return fsm.SourceInfo{}, pageapi.Errorf(pageapi.Invalid, "the cluster has several sources; choose one with --source: %s", strings.Join(names, ", "))
		}
	}
	source, ok := state.FindSource(name)
	switch {
	case !ok:
		if err := command.CheckSourceName(name); err != nil {
			return source, pageapi.Errorf(pageapi.Invalid, "%w", err)
		}
		return source, pageapi.Errorf(pageapi.NotFound, `source %q %w; run "everpage source list" to see the sources`, name, errUnknownSource)
	case source.Removed > 0 && scope != access.BetweenNodes && (scope != access.SourceOrCluster || source.ID != ""):
		return source, pageapi.Errorf(pageapi.NotFound, `source %q was removed; "everpage source rm %[1]s --undo" restores it within a day`, name)
	}
	return source, nil
}
