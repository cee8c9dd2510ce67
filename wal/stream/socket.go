package stream

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"time"

	"everpage/wal/retry"
)

// This file buffers what a receiver reads from the network. The buffer lies below TLS and the protocol's decoder, which
// read only when they lack bytes. So a read that finds it empty proves that every complete message has been handled.
//
// Batching here never holds the primary up, and WAL that has arrived outlives the connection. But the request of a
// primary that shuts down waits for the end of the batch.

const (
	// socketBuffer is the most that is read before it is handled, and so the size of the largest batch.
	socketBuffer = 512 << 10
	// batchLowWater is how many bytes the kernel collects during a batch before it wakes the process.
	batchLowWater = 128 << 10
)

// socketNetwork dials as a Connector does, and returns sockets.
type socketNetwork struct{ via Connector }

func (n socketNetwork) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	c, err := n.via.dialFunc()(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return &socket{Conn: c}, nil
}

// socketOf returns the socket of a connection that was made on a socketNetwork.
func socketOf(c net.Conn) *socket {
	if encrypted, ok := c.(*tls.Conn); ok {
		c = encrypted.NetConn()
	}
	return c.(*socket)
}

// socket is a connection with a read buffer. One goroutine reads; any may write or close.
type socket struct {
	net.Conn
	onEmpty func() // called by Read before it turns to the network, and may call gather; nil turns buffering off

	buf    []byte
	unread []byte // part of buf
	full   bool   // buf was last filled to its end, so more has probably arrived
	err    error  // follows unread

	gathering retry.Mutex
}

// startBuffering sets onEmpty.
func (s *socket) startBuffering(onEmpty func()) {
	s.onEmpty = onEmpty
	if s.buf == nil {
		s.buf = make([]byte, socketBuffer)
	}
}

// stopBuffering clears onEmpty. What is in the buffer can still be read.
func (s *socket) stopBuffering() { s.onEmpty = nil }

func (s *socket) Read(p []byte) (int, error) {
	if s.empty() {
		if s.onEmpty == nil {
			return s.Conn.Read(p)
		}
		s.onEmpty()
	}
	if s.empty() {
		s.filled(s.Conn.Read(s.buf))
	}
	if len(s.unread) == 0 {
		return 0, s.err
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

func (s *socket) empty() bool { return len(s.unread) == 0 && s.err == nil }

func (s *socket) filled(n int, err error) {
	s.unread = s.buf[:n]
	s.full = n == len(s.buf)
	s.err = err
}

// gather fills the empty buffer until wait returns, the buffer is full or the connection ends. It keeps reading
// meanwhile, so the sender is never held up, however small the kernel's buffers are.
func (s *socket) gather(wait func(context.Context)) {
	s.gathering.Lock()
	defer s.gathering.Unlock()
	setLowWater(s.Conn, batchLowWater)
	defer setLowWater(s.Conn, 1)

	ctx, cancel := context.WithCancel(context.Background())
	var waiting sync.WaitGroup
	waiting.Go(func() {
		wait(ctx)
		s.interruptRead()
	})
	n, err := io.ReadFull(s.Conn, s.buf)
	cancel()
	waiting.Wait()
	_ = s.SetReadDeadline(time.Time{}) // fails only if the connection is closed

	if errors.Is(err, os.ErrDeadlineExceeded) {
		n += readBelowLowWater(s.Conn, s.buf[n:])
		err = nil
	}
	s.filled(n, err)
}

func (s *socket) interruptRead() {
	_ = s.SetReadDeadline(time.Unix(1, 0)) // fails only if the connection is closed
}

// Close first ends a gather, so that the batch can still be read.
func (s *socket) Close() error {
	s.interruptRead()
	s.gathering.Lock()
	defer s.gathering.Unlock()
	return s.Conn.Close()
}
