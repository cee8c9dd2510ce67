package rpc

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/pki"
	"everpage/pageapi"
	"everpage/pageapi/access"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/retry"
)

// route describes one gRPC method.
type route struct {
	access.Rule
	method string // in full
	of     func(*Services) any
	unary  grpc.MethodHandler // nil for a stream
}

// routes are by full method name.
var routes = func() map[string]*route {
	all := map[string]*route{}
	for _, service := range services {
		add := func(method string, unary grpc.MethodHandler) {
			full := "/" + service.desc.ServiceName + "/" + method
			all[full] = &route{access.Table[strings.TrimPrefix(full, "/everpage.v1.")], full, service.of, unary}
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

// call is one incoming call with a single request.
type call struct {
	*route
	request proto.Message
	serve   func(context.Context, *Services) error // answers it on this node
	reply   func(proto.Message) error              // sends a response that serve did not make
}

func (s *Server) routeUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handleAtHome grpc.UnaryHandler) (resp any, err error) {
	c := &call{route: routes[info.FullMethod], request: req.(proto.Message)}
	c.reply = func(m proto.Message) error {
		resp = m
		return nil
	}
	c.serve = func(ctx context.Context, n *Services) (err error) {
		if n.source.Name == "" {
			resp, err = handleAtHome(ctx, req)
		} else {
			resp, err = c.unary(c.of(n), ctx, c.decode, nil)
		}
		source := hintSource(n, c.Scope)
		if err == nil {
			resp = hintResponse(source, c.method, resp.(proto.Message))
		}
		return hintError(source, err)
	}
	if err := s.dispatch(ctx, c); err != nil {
		return nil, err
	}
	if st, ok := resp.(*pb.StatusResponse); ok && pageapi.Caller(ctx).Limited() {
		hideShared(st)
	}
	return resp, nil
}

func (s *Server) routeStream(_ any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	c := &call{route: routes[info.FullMethod], reply: func(m proto.Message) error { return stream.SendMsg(m) }}
	if c.method == pb.PageService_GetPages_FullMethodName {
		return s.routePageStream(stream)
	}
	request, _, err := messagesOf(c.method)
	if err != nil {
		return err
	}
	c.request = request.New().Interface()
	if err := stream.RecvMsg(c.request); err != nil {
		return err
	}
	c.serve = func(ctx context.Context, n *Services) error {
		return hintError(hintSource(n, c.Scope), handle(c.of(n), &received{stream, ctx, c}))
	}
	return s.dispatch(stream.Context(), c)
}

func (c *call) decode(into any) error {
	proto.Merge(into.(proto.Message), c.request)
	return nil
}

// received is a stream whose first request has been read already.
type received struct {
	grpc.ServerStream
	ctx  context.Context
	call *call // nil once that request is passed on
}

// Context implements grpc.ServerStream.
func (r *received) Context() context.Context { return r.ctx }

// RecvMsg implements grpc.ServerStream.
func (r *received) RecvMsg(m any) error {
	if first := r.call; first != nil {
		r.call = nil
		return first.decode(m)
	}
	return r.ServerStream.RecvMsg(m)
}

// Another node may have heard of a new source a moment before this one, and the hosts then have to open it.
const (
	unknownWait = 500 * time.Millisecond
	startWait   = 10 * time.Second
	routePause  = 25 * time.Millisecond
)

var (
	errUnknownSource = errors.New("does not exist")
	errStarting      = errors.New("is still starting")
	errNotHost       = errors.New("this node does not host")
	errNoSource      = pageapi.Errorf(pageapi.NotFound, "the certificate is limited to sources; choose one with --source")
)

// dispatch has a call answered, here or by a host of its source. It returns the error of the gRPC call.
func (s *Server) dispatch(ctx context.Context, c *call) error {
	if err := s.checkReadOnly(c); err != nil {
		return err
	}
	name, err := pageapi.NamedSource(ctx)
	if err != nil {
		return pageapi.StatusError(err)
	}
	for began, synced := time.Now(), false; ; {
		outcome, unanswered := s.attempt(ctx, c, name)
		if unanswered == nil {
			return outcome
		}
		var patience time.Duration
		switch {
		case pageapi.Forwarded(ctx):
			return decline(ctx, unanswered)
		case errors.Is(unanswered, errUnknownSource) && c.method == pb.BranchService_GetBranch_FullMethodName:
			// The SQL endpoint asks before the login, so a pause would tell strangers which names exist.
			if !synced {
				ctx, cancel := context.WithTimeout(ctx, unknownWait)
				_, synced = s.cluster.ReadBarrier(ctx), true
				cancel()
				continue
			}
		case errors.Is(unanswered, errUnknownSource):
			patience = unknownWait
		case errors.Is(unanswered, errStarting):
			patience = startWait
		}
		if time.Since(began) >= patience || retry.Sleep(ctx, routePause) != nil {
			return pageapi.StatusError(unanswered)
		}
	}
}

// attempt returns the outcome of a call, or else why no node has begun to carry it out.
func (s *Server) attempt(ctx context.Context, c *call, name string) (outcome, unanswered error) {
	who, state := pageapi.Caller(ctx), s.cluster.State()
	source, err := choose(state, who, name, c.Scope)
	if errors.Is(err, errNoSource) {
		return s.answerWithoutSource(ctx, c, state), nil
	} else if err != nil {
		return nil, err
	}
	if source.isBranch && !c.Branch {
		return nil, pageapi.Errorf(pageapi.Invalid, `%q is a branch, and this applies only to sources; "everpage branch list" shows its state and its source`, source.Name)
	}
	x := s.hosted.get(source.ID)
	unanswered = s.whyNotHere(source.SourceInfo, x)
	switch {
	case unanswered == nil:
		return c.serveBy(ctx, x, source)
	case c.method == pb.PageService_GetShardMap_FullMethodName: // clients must find the hosts while none of them responds
		return c.replyWithMap(ctx, absentServer(source.view(state), unanswered)), nil
	case c.mayForward(ctx, source.Host(s.cluster.ID()) != nil):
		outcome, refusal := s.forward(ctx, c, source.view(state), x.services != nil)
		if refusal == nil {
			return outcome, nil
		}
		if !errors.Is(unanswered, errStarting) {
			unanswered = pageapi.Errorf(pageapi.Unavailable, "%w, and %w", unanswered, refusal)
		}
	}
	if x.services != nil && !strings.HasPrefix(c.method, "/"+pb.PageService_ServiceDesc.ServiceName) { // it needs no pages
		return c.serveBy(ctx, x, source)
	}
	return nil, unanswered
}

// serveBy answers a call on this node. Its results are those of attempt.
func (c *call) serveBy(ctx context.Context, x hosting, source chosen) (outcome, unanswered error) {
	n := source.services(x)
	if n.source.ID == "" { // it ends with the server
		nameSource(ctx, n.source)
		return c.serve(ctx, n), nil
	}
	if !x.hold() { // the next attempt finds out why
		return nil, pageapi.Errorf(pageapi.Unavailable, "source %q %w on this node", n.source.Name, errStarting)
	}
	defer x.holders.Done()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(x.ctx, cancel)()
	nameSource(ctx, n.source)
	if outcome = c.serve(ctx, n); outcome != nil && x.ctx.Err() != nil {
		outcome = status.Errorf(codes.Unavailable, "source %q stopped on this node during the call: %s", n.source.Name, status.Convert(outcome).Message())
	}
	return outcome, nil
}

// nameSource tells the client which source the response is for.
func nameSource(ctx context.Context, source fsm.SourceInfo) {
	if source.Name != "" {
		_ = grpc.SetHeader(ctx, metadata.Pairs(pageapi.SourceHeader, source.Name)) // fails only once the call has ended
	}
}

// whyNotHere explains why this node cannot read a source; nil if it can.
func (s *Server) whyNotHere(source fsm.SourceInfo, x hosting) error {
	switch {
	case x.services != nil && !x.lacksData():
		return nil
	case x.services != nil:
		return pageapi.Errorf(pageapi.Unavailable, "this node has not received the data of source %q yet", source.Name)
	case source.Host(s.cluster.ID()) == nil:
		return pageapi.Errorf(pageapi.Unavailable, "%w source %q", errNotHost, source.Name)
	case x.failure != nil:
		return pageapi.Errorf(pageapi.Unavailable, "source %q has stopped on this node: %w", source.Name, x.failure)
	}
	return pageapi.Errorf(pageapi.Unavailable, "source %q %w on this node", source.Name, errStarting)
}

// routePageStream serves a GetPages stream. All of its requests are about the source that it means when it is opened.
func (s *Server) routePageStream(stream grpc.ServerStream) error {
	ctx := stream.Context()
	name, err := pageapi.NamedSource(ctx)
	if err != nil {
		return pageapi.StatusError(err)
	}
	source, err := choose(s.cluster.State(), pageapi.Caller(ctx), name, access.OneSource)
	if err != nil {
		return pageapi.StatusError(err)
	}
	nameSource(ctx, source.SourceInfo)
	return s.hosted.get("").services.pageServer.GetPagesOf(cmp.Or(source.Name, command.DefaultSource), stream)
}

// routePages routes a page read. Those are never forwarded, and it must not wait.
func (s *Server) routePages(who pki.Identity, name string) (*pageapi.Server, error) {
	state := s.cluster.State()
	source, err := choose(state, who, name, access.OneSource)
	if errors.Is(err, errUnknownSource) { // the client has a shard map of it, so this node may be behind
		return nil, pageapi.Errorf(pageapi.WrongOwner, "%w", err)
	} else if err != nil {
		return nil, err
	}
	x := s.hosted.get(source.ID)
	switch err = s.whyNotHere(source.SourceInfo, x); {
	case err == nil:
		return source.services(x).pageServer, nil
	case errors.Is(err, errNotHost):
		err = pageapi.Errorf(pageapi.WrongOwner, "%w", err)
	}
	return absentServer(source.view(state), err), nil
}
