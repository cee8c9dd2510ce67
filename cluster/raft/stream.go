package raft

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"everpage/cluster/link"
)

const (
	greetingWait = 5 * time.Second // for the cluster's id
	// maxTaken bounds the connections that others have made. Of more than these the one that was silent for the longest time is closed: no other node's, which calls often.
	maxTaken = 256
)

// stream is how Raft's connections are made. It closes with the connections that it made or took, which hashicorp's transport leaves to their peers. Each
// begins with the id of the cluster: a leader that was given up for lost must not lead those who went on without it.
type stream struct {
	net.Listener
	security Security
	reached  net.Addr      // what others know as its address
	cluster  func() string // "" while it is not known
	// starting reports whether the node has yet to apply its log; nil means no. Older releases name no cluster until
	// then, and must be able to win an election after all nodes have restarted.
	starting func() bool
	wait     time.Duration // for greetings
	ended    chan struct{} // full when a connection that another node made has ended
	mu       sync.Mutex
	conns    map[*conn]struct{}
	accepted list.List // of *conn, the least recently active first
	closed   bool
}

type conn struct {
	net.Conn          // as it was accepted or made, which Close ends
	wire     net.Conn // what is read and written: the same, or TLS over it
	s        *stream
	greets   bool          // the peer has yet to say who it is, and which cluster it is of
	place    *list.Element // in s.accepted, unless it was evicted or closed; nil if this node dialed
}

// Security authenticates connections between nodes.
type Security interface {
	// Admit verifies that the peer is a node, and returns the secured connection. The caller sets the deadline.
	Admit(raw net.Conn) (net.Conn, error)
	// Dial connects to a node.
	Dial(ctx context.Context, address string) (net.Conn, error)
}

// plain lets everybody in.
type plain struct{ network link.Network }

// Admit implements Security.
func (plain) Admit(raw net.Conn) (net.Conn, error) { return raw, nil }

// Dial implements Security.
func (p plain) Dial(ctx context.Context, address string) (net.Conn, error) {
	return link.OrSystem(p.network).DialContext(ctx, "tcp", address)
}

func newStream(l net.Listener, advertise string, cluster func() string, security Security) *stream {
	s := &stream{Listener: l, security: security, reached: l.Addr(), cluster: cluster, conns: map[*conn]struct{}{}, wait: greetingWait,
		ended: make(chan struct{}, 1)}
	if _, port, err := net.SplitHostPort(l.Addr().String()); err == nil && advertise != "" {
		s.reached = advertised(net.JoinHostPort(advertise, port))
	}
	return s
}

// advertised is an address that may not be one of this machine's.
type advertised string

// Network implements net.Addr.
func (advertised) Network() string { return "tcp" }

// String implements net.Addr.
func (a advertised) String() string { return string(a) }

// Addr implements net.Listener.
func (s *stream) Addr() net.Addr { return s.reached }

func (s *stream) keep(c net.Conn) (*conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errors.Join(net.ErrClosed, c.Close())
	}
	k := &conn{Conn: c, wire: c, s: s}
	s.conns[k] = struct{}{}
	return k, nil
}

// Accept implements net.Listener.
func (s *stream) Accept() (net.Conn, error) {
	c, err := s.Listener.Accept()
	if err != nil {
		return nil, err
	}
	k, err := s.keep(c)
	if err != nil {
		return nil, err
	}
	k.greets = true
	if idle := s.track(k); idle != nil {
		idle.Conn.Close()
	}
	return k, nil
}

// track adds an accepted connection. If that makes too many, it evicts and returns the least recently active one.
func (s *stream) track(c *conn) (idle *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.accepted.Len() >= maxTaken {
		idle = s.accepted.Remove(s.accepted.Front()).(*conn)
	}
	c.place = s.accepted.PushBack(c)
	return idle
}

// Read implements net.Conn. Only the goroutine that serves the connection reads.
func (c *conn) Read(p []byte) (int, error) {
	if c.greets {
		if err := c.SetDeadline(time.Now().Add(c.s.wait)); err != nil { // TLS writes, too
			return 0, err
		}
		var err error
		if c.wire, err = c.s.security.Admit(c.Conn); err != nil {
			return 0, err
		}
		var n [1]byte
		if _, err := io.ReadFull(c.wire, n[:]); err != nil {
			return 0, err
		}
		theirs := make([]byte, n[0])
		if _, err := io.ReadFull(c.wire, theirs); err != nil {
			return 0, err
		}
		bothStarting := len(theirs) == 0 && c.s.starting != nil && c.s.starting()
		if ours := c.s.cluster(); ours != "" && ours != string(theirs) && !bothStarting {
			return 0, fmt.Errorf("%s belongs to another cluster (%s, not %s)", c.RemoteAddr(), theirs, ours)
		}
		if err := c.SetDeadline(time.Time{}); err != nil {
			return 0, err
		}
		c.greets = false
	}
	n, err := c.wire.Read(p)
	if c.place != nil {
		c.s.mu.Lock()
		c.s.accepted.MoveToBack(c.place) // does nothing once it was removed
		c.s.mu.Unlock()
	}
	if errors.Is(err, net.ErrClosed) { // by this node, as when it stops: hashicorp's transport would log it as an error
		err = io.EOF
	}
	return n, err
}

// Write implements net.Conn. Whoever answers has read before.
func (c *conn) Write(p []byte) (int, error) { return c.wire.Write(p) }

// Dial implements raft.StreamLayer.
func (s *stream) Dial(address raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout) // hashicorp's interface has none
	defer cancel()
	c, err := s.security.Dial(ctx, string(address))
	if err != nil {
		return nil, err
	}
	k, err := s.keep(c)
	if err != nil {
		return nil, err
	}
	id := s.cluster()
	if _, err := k.Write(append([]byte{byte(len(id))}, id...)); err != nil {
		return nil, errors.Join(err, k.Close())
	}
	return k, nil
}

// Close implements net.Listener.
func (s *stream) Close() error {
	s.mu.Lock()
	s.closed = true
	conns := s.conns
	s.conns = nil
	s.mu.Unlock()
	err := s.Listener.Close()
	for c := range conns {
		c.Conn.Close()
	}
	return err
}

// Close forgets the connection.
func (c *conn) Close() error {
	c.s.mu.Lock()
	delete(c.s.conns, c)
	if c.place != nil {
		c.s.accepted.Remove(c.place)
	}
	c.s.mu.Unlock()
	if c.place != nil {
		select {
		case c.s.ended <- struct{}{}:
		default:
		}
	}
	return c.Conn.Close()
}
