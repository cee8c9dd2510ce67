package frames

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// mostRequest is the longest request that a server takes, bytes.
const mostRequest = 16 << 10

// mostUnderWay is how many requests of a connection are worked on at once. More are not read until some are done.
const mostUnderWay = 1024

// Handler serves a request, and may retain its bytes. ctx is canceled when the client cancels or disconnects. answer
// sends the concatenated parts as the response, and does not retain them. Returning an error closes the connection.
type Handler func(ctx context.Context, request []byte, answer func(parts ...[]byte) error) error

// Quick serves a request if it can do so without blocking, and otherwise returns false. It must not retain request.
type Quick func(request []byte, answer func(parts ...[]byte) error) (done bool, err error)

// Accept performs the server handshake with a client whose first byte matches Greeting. The caller sets the deadline,
// and closes the connection on error.
func Accept(c net.Conn) error {
	var said [len(Greeting)]byte
	if _, err := io.ReadFull(c, said[:]); err != nil {
		return err
	}
	if string(said[:]) != Greeting {
		return ErrOther
	}
	_, err := io.WriteString(c, Greeting)
	return err
}

// session is a connection of a server.
type session struct {
	c      net.Conn
	ctx    context.Context // of all requests
	w      *writer
	quick  Quick
	handle Handler

	slots    chan struct{}
	work     chan func()  // to an idle worker; closed when no more requests are read
	idle     atomic.Int32 // workers that wait for work
	handlers sync.WaitGroup

	mu     sync.Mutex
	under  map[uint64]context.CancelFunc
	failed error // of the first handler that failed
}

// grace is how long requests under way may take when the server stops.
const grace = 2 * time.Second

// Serve serves requests until the client disconnects, a handler fails or ctx is done. Requests that quick (which may be
// nil) does not serve run in their own goroutines, so that they do not block others. On shutdown, Serve stops accepting
// requests, waits briefly for those in flight, and closes the connection.
func Serve(ctx context.Context, c net.Conn, quick Quick, handle Handler) error {
	s := &session{c: c, w: newWriter(c), quick: quick, handle: handle, under: map[uint64]context.CancelFunc{}, slots: make(chan struct{}, mostUnderWay), work: make(chan func())}
	var cancel context.CancelFunc
	s.ctx, cancel = context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	stop := context.AfterFunc(ctx, func() {
		_ = errors.Join(c.SetReadDeadline(past), c.SetWriteDeadline(time.Now().Add(grace))) // one that is closed does neither anyway
	})
	defer stop()
	err := s.read()
	close(s.work)
	if ctx.Err() != nil {
		err = nil
		hard := time.AfterFunc(grace, func() {
			cancel()
			_ = c.Close()
		})
		defer hard.Stop()
	} else {
		cancel() // nobody waits for answers
	}
	s.handlers.Wait()
	if s.failed != nil {
		err = s.failed
	}
	if errors.Is(err, io.EOF) || errors.Is(err, net.ErrClosed) {
		err = nil
	}
	_ = c.Close() // all that was written is sent
	return err
}

func (s *session) read() error {
	r := bufio.NewReaderSize(s.c, headerLen+mostRequest)
	var id uint64
	var n int
	answer := func(parts ...[]byte) error {
		if follows(r, n) { // its answer takes this one along
			return s.w.add(id, parts)
		}
		return s.w.write(id, false, parts...)
	}
	for {
		var err error
		if id, n, err = readHeader(r, mostRequest); err != nil {
			return err
		}
		if n == 0 {
			s.giveUp(id)
			continue
		}
		request, err := r.Peek(n)
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		if err != nil {
			return err
		}
		done := false
		if s.quick != nil {
			if done, err = s.quick(request, answer); err != nil {
				return err
			}
		}
		if !done {
			if err := s.w.flush(); err != nil {
				return err
			}
			s.begin(id, bytes.Clone(request))
		}
		if _, err := r.Discard(n); err != nil {
			return err
		}
	}
}

// follows tells whether another request has come behind the next n bytes.
func follows(r *bufio.Reader, n int) bool {
	if r.Buffered() < n+headerLen {
		return false
	}
	b, err := r.Peek(n + headerLen)
	if err != nil {
		return false
	}
	next := binary.LittleEndian.Uint32(b[n:])
	return next > 0 && uint64(r.Buffered()) >= uint64(n+headerLen)+uint64(next)
}

// begin has a request answered beside.
func (s *session) begin(id uint64, request []byte) {
	s.slots <- struct{}{}
	ctx, cancel := context.WithCancel(s.ctx)
	s.mu.Lock()
	s.under[id] = cancel
	s.mu.Unlock()
	s.run(func() {
		err := s.handle(ctx, request, func(parts ...[]byte) error { return s.w.write(id, len(s.slots) > 1, parts...) })
		s.mu.Lock()
		delete(s.under, id)
		if err != nil && s.failed == nil {
			s.failed = err
		}
		s.mu.Unlock()
		cancel()
		<-s.slots
		if err != nil {
			_ = s.c.Close() // the reader ends, and tells why
		}
	})
}

// maxIdleWorkers bounds the goroutines of a connection that wait for a request.
const maxIdleWorkers = 4

// run calls fn in an idle worker, or in a new one. A new goroutine copies its stack several times before it has read a
// page from disk, which makes the read take a fifth longer.
func (s *session) run(fn func()) {
	select {
	case s.work <- fn:
		return
	default:
	}
	s.handlers.Go(func() {
		for fn != nil {
			fn()
			fn = nil
			if s.idle.Add(1) <= maxIdleWorkers {
				fn = <-s.work
			}
			s.idle.Add(-1)
		}
	})
}

func (s *session) giveUp(id uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if cancel := s.under[id]; cancel != nil {
		cancel()
	}
}
