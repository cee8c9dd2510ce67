package pageapi

import (
	"context"
	"fmt"
	"math/bits"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"
	protobuf "google.golang.org/protobuf/proto"

	"everpage/cluster/link"
	"everpage/cluster/pki"
	"everpage/pageapi/access"
	"everpage/pageapi/frames"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/quota"
	"everpage/pageapi/walproto"
	"everpage/wal/pg"
)

// This file ties package quota to gRPC, which tells nobody when it forgets what it was to send: each connection counts for itself, and ends with its socket.

const (
	maxStreamsOfConnection = 1024
	maxRequest             = 576 << 10 // bytes of one message to a server: a command of the cluster's log is the largest
	maxHeader              = 16 << 10
	greetingWait           = 10 * time.Second // for the first words of a connection
	roomWait               = time.Minute      // for room for an answer that is there already
	holdWait               = 20 * time.Second // for room to make one
	countedAnswer          = 4 << 10          // smaller ones are not worth counting
)

// DefaultLimits returns a server's default limits. Connections may use at most half of the process's file descriptors.
func DefaultLimits() quota.Limits {
	l := quota.Limits{Bytes: 64 << 20, Streams: 4096, Conns: 2048, Unread: time.Minute}
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err == nil {
		l.Conns = int(min(uint64(l.Conns), max(files.Cur/2, 16)))
	}
	return l
}

// Door authenticates incoming connections. It is unrelated to the SQL endpoint.
type Door interface {
	// Admit identifies the peer, and may wrap the connection in TLS. The caller sets the deadline, and closes the
	// connection on error.
	Admit(raw net.Conn) (net.Conn, pki.Identity, error)
}

// limiter has all that a server does go by a quota, and by who may do it.
type limiter struct {
	q    *quota.Quota
	door Door
	// pages answers connections that only read pages, until ctx ends; nil: there are none.
	pages *Server
	ctx   context.Context
	// audit is told of each call that was refused, and of each that changes something, once it is done.
	audit func(who pki.Identity, from net.Addr, method string, err error)
	// answers are the streams of messages that were counted and are about to be marshalled, by message.
	answers sync.Map
	buffers pagePool // into which those are marshalled
}

// handshake finds out who connects, and counts connections.
type handshake struct {
	credentials.TransportCredentials
	l *limiter
}

// countedConn is a connection that says when it has ended.
type countedConn struct {
	net.Conn
	quota *quota.Conn
}

// Close implements net.Conn.
func (c *countedConn) Close() error {
	c.quota.End()
	return c.Conn.Close()
}

// countedPeer is how a request finds its connection.
type countedPeer struct {
	credentials.AuthInfo
	quota *quota.Conn
	who   pki.Identity
	close func()
}

// refusalGrace is how long a connection stays open to tell a client why its credentials were rejected.
const refusalGrace = 500 * time.Millisecond

// check fails once the client may not go on, and disconnects it. It may come back with a renewed certificate, or, if it
// is a node that had none, with TLS.
func (c countedPeer) check() error {
	err := c.who.Check()
	if err == nil {
		return nil
	}
	if c.who.Role != pki.Anybody {
		time.AfterFunc(refusalGrace, c.close)
		return err
	}
	c.close()
	return Errorf(Unavailable, "%w", err)
}

// ServerHandshake implements credentials.TransportCredentials.
func (h handshake) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, who, err := h.l.door.Admit(raw)
	if err != nil {
		return nil, nil, err
	}
	var first byte
	if h.l.pages != nil {
		conn, first, err = link.Peek(conn)
		if err != nil {
			return nil, nil, err
		}
	}
	framed := first == frames.Greeting[0]
	if framed {
		link.ForShortRequests(conn)
		if err := frames.Accept(conn); err != nil {
			return nil, nil, err
		}
	}
	if first == walproto.Greeting[0] && h.l.pages.acceptWAL != nil {
		defer conn.Close()
		h.l.pages.acceptWAL(h.l.ctx, conn, who)
		return nil, nil, credentials.ErrConnDispatched
	}
	conn, info, err := h.TransportCredentials.ServerHandshake(conn)
	if err != nil {
		return nil, nil, err
	}
	end := func() { conn.Close() }
	c := h.l.q.Connect(end)
	client := countedPeer{info, c, who, end}
	if framed {
		defer c.End()
		_ = raw.SetDeadline(time.Time{})                      // it was for the greeting
		_ = h.l.pages.serveFrames(h.l.ctx, conn, client, h.l) // the client was told what it can be told
		return nil, nil, credentials.ErrConnDispatched
	}
	return &countedConn{conn, c}, client, nil
}

// Clone implements credentials.TransportCredentials.
func (h handshake) Clone() credentials.TransportCredentials {
	return handshake{h.TransportCredentials.Clone(), h.l}
}

type streamKey struct{}

// Caller returns the identity of the client that made a request.
func Caller(ctx context.Context) pki.Identity { return clientOf(ctx).who }

func clientOf(ctx context.Context) countedPeer {
	p, _ := peer.FromContext(ctx)
	return p.AuthInfo.(countedPeer)
}

// methodOf is a method's name in the table of package access: without the leading slash and the package.
func methodOf(full string) string { return strings.TrimPrefix(full, "/everpage.v1.") }

// audited names a call for the audit log: its method, and after a space its source, unless that is the default one.
func audited(ctx context.Context, method string) string {
	if source, _ := NamedSource(ctx); source != "" && source != DefaultSource && access.Table[method].Scope != access.WholeCluster {
		return fmt.Sprintf("%s %.64s", method, source)
	}
	return method
}

// open counts a request that may be made. What is done for it finds the stream in the context.
func (l *limiter) open(ctx context.Context, method string) (context.Context, *quota.Stream, error) {
	p, _ := peer.FromContext(ctx)
	client := p.AuthInfo.(countedPeer)
	if err := client.check(); CodeOf(err) == Unavailable {
		return nil, nil, toGRPC(err)
	}
	who, err := callerOf(ctx, client.who, method)
	if err == nil {
		err = access.Check(who, method)
	}
	if err != nil {
		l.audit(who, p.Addr, audited(ctx, method), err)
		return nil, nil, toGRPC(Errorf(Denied, "%w", err))
	}
	if Forwarded(ctx) {
		client.who = who
		ctx = peer.NewContext(ctx, &peer.Peer{Addr: p.Addr, LocalAddr: p.LocalAddr, AuthInfo: client})
	}
	s, err := client.quota.Open()
	if err != nil {
		return nil, nil, toGRPC(Errorf(Exhausted, "%w", err))
	}
	return context.WithValue(ctx, streamKey{}, s), s, nil
}

func streamOf(ctx context.Context) *quota.Stream { return ctx.Value(streamKey{}).(*quota.Stream) }

// Hold charges a request's working memory to the quota until release is called. It waits a limited time for capacity,
// then fails with Exhausted.
func Hold(ctx context.Context, bytes int64) (release func(), err error) {
	s := streamOf(ctx)
	if err := s.Take(ctx, 2*bytes, holdWait); err != nil { // there must be room for answers, too
		return nil, toGRPC(Errorf(Exhausted, "%w", err))
	}
	s.Drop(bytes)
	return func() { s.Drop(bytes) }, nil
}

func (l *limiter) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	method := methodOf(info.FullMethod)
	ctx, s, err := l.open(ctx, method)
	if err != nil {
		return nil, err
	}
	resp, err := handler(ctx, req)
	attach, _ := req.(*pb.AttachRequest)
	isCheckup := attach.GetDryRun() && attach.GetFollowed() // each run of doctor examines the attached server in this way
	if access.Table[method].Changes && !isCheckup {
		p, _ := peer.FromContext(ctx)
		l.audit(Caller(ctx), p.Addr, audited(ctx, method), err)
	}
	if err == nil {
		err = l.count(ctx, s, resp)
	}
	s.End(err != nil || ctx.Err() != nil)
	return resp, err
}

func (l *limiter) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx, s, err := l.open(ss.Context(), methodOf(info.FullMethod))
	if err != nil {
		return err
	}
	err = handler(srv, &countedStream{ss, ctx, s, l, clientOf(ctx)})
	s.End(ctx.Err() != nil) // then gRPC has forgotten what was not sent yet
	return err
}

type countedStream struct {
	grpc.ServerStream
	ctx    context.Context
	quota  *quota.Stream
	l      *limiter
	client countedPeer
}

// Context implements grpc.ServerStream.
func (s *countedStream) Context() context.Context { return s.ctx }

// RecvMsg implements grpc.ServerStream. A stream of pages may be open for days: it ends at the first request after the certificate was revoked.
func (s *countedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	err := s.client.check()
	if err != nil && CodeOf(err) != Unavailable {
		err = Errorf(Denied, "%w", err)
	}
	return toGRPC(err)
}

// SendMsg implements grpc.ServerStream.
func (s *countedStream) SendMsg(m any) error {
	if err := s.l.count(s.ctx, s.quota, m); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

// count waits until there is room for an answer that is about to be marshalled. Pages are counted before they are read.
func (l *limiter) count(ctx context.Context, s *quota.Stream, m any) error {
	p, ok := m.(protobuf.Message)
	if !ok {
		return nil
	}
	n := protobuf.Size(p)
	if n < countedAnswer {
		return nil
	}
	if err := s.TakeResponse(ctx, int64(n), roomWait); err != nil {
		return toGRPC(Errorf(Exhausted, "%w", err))
	}
	l.answers.Store(m, counted{s, n, &l.buffers})
	return nil
}

// counted is an answer's place in the quota. As a pool it is told when gRPC has sent the answer.
type counted struct {
	s    *quota.Stream
	n    int
	pool *pagePool
}

// Get implements mem.BufferPool. gRPC only gives buffers back.
func (counted) Get(n int) *[]byte { return new(make([]byte, n)) }

// Put implements mem.BufferPool.
func (c counted) Put(b *[]byte) {
	c.s.Free(int64(c.n))
	c.pool.put(b)
}

// marshal is for the codec. It returns false where the message was not counted, or can't be marshalled.
func (l *limiter) marshal(m any) (mem.BufferSlice, bool) {
	v, ok := l.answers.LoadAndDelete(m)
	if !ok {
		return nil, false
	}
	c := v.(counted)
	buffer := *c.pool.get(c.n)
	b, err := protobuf.MarshalOptions{}.MarshalAppend(buffer[:0], m.(protobuf.Message))
	if err != nil {
		c.s.Drop(int64(c.n))
		return nil, false
	}
	c.s.Send(int64(c.n))
	return mem.BufferSlice{mem.NewBuffer(&b, c)}, true
}

// pagePool keeps the buffers of answers.
type pagePool [10]sync.Pool // by size: 1, 2, 4 … pages

func sizeClass(n int) int { return bits.Len(uint(n-1) / pg.BlockSize) }

// get is a buffer of n bytes. Its content is whatever was in it.
func (p *pagePool) get(n int) *[]byte {
	if sizeClass(n) >= len(p) {
		return new(make([]byte, n))
	}
	b, _ := p[sizeClass(n)].Get().(*[]byte)
	if b == nil {
		b = new(make([]byte, pg.BlockSize<<sizeClass(n)))
	}
	*b = (*b)[:n]
	return b
}

// put keeps a buffer for reuse, if it has one of the pool's sizes.
func (p *pagePool) put(b *[]byte) {
	if class := sizeClass(cap(*b)); class < len(p) && cap(*b) == pg.BlockSize<<class {
		p[class].Put(b)
	}
}

// pagesOut are the pages that one stream has under way.
type pagesOut struct {
	pool   *pagePool
	quota  *quota.Stream
	making atomic.Pointer[[]byte] // not sent yet
}

// take is a buffer for n bytes of pages. It waits for room no longer than wait.
func (o *pagesOut) take(ctx context.Context, n int, wait time.Duration) (mem.Buffer, error) {
	if err := o.quota.Take(ctx, int64(n), wait); err != nil {
		return nil, Errorf(Exhausted, "%w", err)
	}
	b := o.pool.get(n)
	o.making.Store(b)
	return mem.NewBuffer(b, o), nil
}

// send says that the pages are about to be sent.
func (o *pagesOut) send(n int) {
	o.making.Store(nil)
	o.quota.Send(int64(n))
}

// Get implements mem.BufferPool. gRPC only gives buffers back.
func (o *pagesOut) Get(n int) *[]byte { return new(make([]byte, n)) }

// Put implements mem.BufferPool: take's buffers come back, read by the client or dropped.
func (o *pagesOut) Put(b *[]byte) {
	if o.making.CompareAndSwap(b, nil) {
		o.quota.Drop(int64(len(*b)))
	} else {
		o.quota.Free(int64(len(*b)))
	}
	o.pool.put(b)
}

// options make a gRPC server go by the limits.
func (l *limiter) options() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(handshake{insecure.NewCredentials(), l}), grpc.ChainUnaryInterceptor(l.unary), grpc.ChainStreamInterceptor(l.stream),
		grpc.MaxConcurrentStreams(maxStreamsOfConnection), grpc.MaxRecvMsgSize(maxRequest), grpc.MaxHeaderListSize(maxHeader), grpc.ConnectionTimeout(greetingWait),
	}
}
