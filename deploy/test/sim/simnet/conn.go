package simnet

// This file has a connection as a program sees it. transit.go moves its bytes.

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// conn is one end of a connection. Its unexported methods require the network's mutex.
type conn struct {
	mu    *sync.Mutex // the network's
	host  *Host
	addr  *net.TCPAddr
	peer  *conn
	route *route // to the peer

	closed   bool          // by this end's program
	finished bool          // the end of the peer's stream has arrived
	failure  syscall.Errno // why the connection is broken, or 0

	unread        bytes.Buffer
	readable      *sync.Cond // wakes readers whenever their result may have changed
	readDeadline  time.Time
	readAlarm     alarm
	writeDeadline time.Time

	inTransit    []segment // sent by this end, oldest first
	transitAlarm alarm
	givesUp      time.Time // when keepalives will fail; zero while they get through
}

func newConn(h *Host, port uint16, remote *Host) *conn {
	n := h.network
	c := &conn{mu: &n.mu, host: h, addr: h.address(port), route: n.route(h.ip, remote.ip), readable: sync.NewCond(&n.mu)}
	c.readAlarm = alarm{mu: c.mu, ring: c.readable.Broadcast}
	c.transitAlarm = alarm{mu: c.mu, ring: c.advance}
	if remote != h {
		n.conns[c] = struct{}{}
	}
	return c
}

// Read implements net.Conn. As on Linux, what arrived before a failure can still be read.
func (c *conn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for {
		switch {
		case c.closed:
			return 0, c.opError("read", net.ErrClosed)
		case passed(c.readDeadline):
			return 0, c.opError("read", os.ErrDeadlineExceeded)
		case c.unread.Len() > 0 || len(p) == 0:
			return c.unread.Read(p)
		case c.finished:
			return 0, io.EOF
		case c.failure != 0:
			return 0, c.opError("read", os.NewSyscallError("read", c.failure))
		}
		c.readAlarm.ringBy(c.readDeadline)
		c.readable.Wait()
	}
}

// Write implements net.Conn, and never waits. The network fails a write only if it fails reads too: gRPC spins on a
// connection whose writes fail while its reads wait.
func (c *conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return 0, c.opError("write", net.ErrClosed)
	case passed(c.writeDeadline):
		return 0, c.opError("write", os.ErrDeadlineExceeded)
	case c.failure != 0:
		return 0, c.opError("write", os.NewSyscallError("write", c.failure))
	}
	c.send(data, p)
	return len(p), nil
}

// Close implements net.Conn. The peer still gets what was written.
func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return c.opError("close", net.ErrClosed)
	}
	c.closeWith(finish)
	return nil
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.addr }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.peer.addr }

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error {
	if err := c.SetReadDeadline(t); err != nil {
		return err
	}
	return c.SetWriteDeadline(t)
}

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return c.opError("set", net.ErrClosed)
	}
	c.readDeadline = t
	c.readable.Broadcast()
	return nil
}

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return c.opError("set", net.ErrClosed)
	}
	c.writeDeadline = t
	return nil
}

func (c *conn) opError(op string, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Source: c.addr, Addr: c.peer.addr, Err: err}
}
