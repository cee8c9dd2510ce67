// Package quota divides a server's memory, streams and connections among its clients, so that a dead, stalled or greedy
// client cannot starve the others. It is independent of the protocol: the server reports when each connection, stream
// and response begins and ends.
package quota

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"
)

// Limits apply to all connections of a server together. No connection gets more bytes or streams than it leaves free.
// Under contention, stalled connections that hold more than an equal share are closed.
type Limits struct {
	Bytes   int64         // total size of responses being built or not yet read
	Streams int           // open streams, including idle ones
	Conns   int           // connections; beyond this, the longest idle one is closed
	Unread  time.Duration // how long a client may stall on a response before it is disconnected
}

// ErrExhausted indicates that the server is at its limit of concurrent work.
var ErrExhausted = errors.New("the server is at its limit of concurrent work")

// Quota tracks resource usage against Limits. It and its connections and streams are safe for concurrent use.
type Quota struct {
	limits Limits

	mu      sync.Mutex
	bytes   int64
	streams int
	conns   list.List     // of *Conn, the one that was silent for the longest time first
	waiting list.List     // of *claim, in the order in which they came
	overdue *time.Timer   // runs closeOverdue; nil while there is nothing to read
	every   time.Duration // after which it does
}

// New returns a Quota with the given limits.
func New(l Limits) *Quota { return &Quota{limits: l} }

// Usage is a snapshot of the resources in use.
type Usage struct {
	Bytes          int64
	Streams, Conns int
}

// Usage returns the current usage.
func (q *Quota) Usage() Usage {
	q.mu.Lock()
	defer q.mu.Unlock()
	return Usage{q.bytes, q.streams, q.conns.Len()}
}

// Conn is one client's connection.
type Conn struct {
	q       *Quota
	close   func()
	at      *list.Element // nil once it has ended
	bytes   int64
	streams int
	unread  map[*Stream]struct{} // streams with bytes that the client is to read
	claims  []*claim             // in the order in which they came
	waits   *list.Element        // nil while there are none
}

// Connect registers a connection until its End is called. The quota calls close to evict it.
func (q *Quota) Connect(close func()) *Conn {
	c := &Conn{q: q, close: close, unread: map[*Stream]struct{}{}}
	var silent *Conn
	q.mu.Lock()
	if q.conns.Len() >= q.limits.Conns {
		silent = q.conns.Front().Value.(*Conn)
		q.end(silent)
	}
	c.at = q.conns.PushBack(c)
	q.mu.Unlock()
	if silent != nil {
		silent.close()
	}
	return c
}

func (c *Conn) active() {
	if c.at != nil {
		c.q.conns.MoveToBack(c.at)
	}
}

// End releases all resources of the connection.
func (c *Conn) End() {
	c.q.mu.Lock()
	defer c.q.mu.Unlock()
	c.q.end(c)
}

func (q *Quota) end(c *Conn) {
	if c.at == nil {
		return
	}
	q.conns.Remove(c.at)
	c.at = nil
	q.bytes -= c.bytes
	q.streams -= c.streams
	q.grant()
}

// Stream is one exchange on a connection. Its bytes stay charged until they are released, or the stream or connection
// is gone.
type Stream struct {
	conn  *Conn
	bytes int64
	sent  int64     // of these, the client is to read them
	since time.Time // since when it has read nothing of them
	ended bool
	gone  bool
}

// Open registers a stream until its End is called. It fails with ErrExhausted at the limit.
func (c *Conn) Open() (*Stream, error) {
	q := c.q
	var silent *Conn
	defer func() {
		if silent != nil {
			silent.close()
		}
	}()
	q.mu.Lock()
	defer q.mu.Unlock()
	c.active()
	if c.at != nil && !c.mayOpen() {
		if silent = q.crowding(c); silent != nil {
			q.end(silent)
		}
	}
	if c.at == nil || !c.mayOpen() {
		return nil, fmt.Errorf("%w: %d requests and streams are open, %d of them on this connection", ErrExhausted, q.streams, c.streams)
	}
	q.streams++
	c.streams++
	return &Stream{conn: c}, nil
}

func (c *Conn) mayOpen() bool { return c.streams < c.q.limits.Streams-c.q.streams }

// crowding is who has more streams than an equal share and was silent for the longest time; nil if c has its share itself.
func (q *Quota) crowding(c *Conn) *Conn {
	share := q.limits.Streams / q.conns.Len()
	for e := q.conns.Front(); e != nil && c.streams < share; e = e.Next() {
		if other := e.Value.(*Conn); other != c && other.streams > share {
			return other
		}
	}
	return nil
}

// End ends the stream. Sent bytes stay charged until they are read, unless gone reports that the client will read no
// more.
func (s *Stream) End(gone bool) {
	c, q := s.conn, s.conn.q
	q.mu.Lock()
	defer q.mu.Unlock()
	if !s.ended {
		s.ended = true
		c.streams--
		if c.at != nil {
			q.streams--
		}
	}
	if gone {
		s.give(s.bytes, s.sent)
		s.gone = true
	}
}

// Take reserves n bytes for the stream. It fails with ErrExhausted if wait elapses or ctx is done first.
func (s *Stream) Take(ctx context.Context, n int64, wait time.Duration) error {
	return s.await(ctx, claim{s: s, n: n}, wait)
}

// TakeResponse is Take for a response that is about to be sent. A stream that holds working memory may always have one
// under way if the bytes are free. Otherwise such streams could wait for each other's memory, and none would finish.
func (s *Stream) TakeResponse(ctx context.Context, n int64, wait time.Duration) error {
	return s.await(ctx, claim{s: s, n: n, response: true}, wait)
}

func (s *Stream) await(ctx context.Context, wanted claim, wait time.Duration) error {
	q, n := s.conn.q, wanted.n
	q.mu.Lock()
	s.conn.active()
	if n > q.limits.Bytes || s.conn.at == nil {
		q.mu.Unlock()
		return fmt.Errorf("%w: %d bytes were requested, and the limit is %d", ErrExhausted, n, q.limits.Bytes)
	}
	if s.fits(n) || wanted.unblocks() {
		s.take(n)
		q.mu.Unlock()
		return nil
	}
	w := &claim{s, n, wanted.response, make(chan struct{})}
	s.conn.wait(w)
	q.mu.Unlock()
	timeout := time.NewTimer(wait)
	defer timeout.Stop()
	select {
	case <-w.granted:
		return nil
	case <-timeout.C:
	case <-ctx.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	select {
	case <-w.granted: // meanwhile
		return nil
	default:
	}
	s.conn.forget(w)
	return fmt.Errorf("%w: %d MB of responses are waiting to be read by clients, %d MB of them by this one", ErrExhausted, q.bytes>>20, s.conn.bytes>>20)
}

// claim waits for bytes.
type claim struct {
	s        *Stream
	n        int64
	response bool
	granted  chan struct{}
}

// unblocks reports whether a claim is granted out of turn, as TakeResponse explains.
func (w *claim) unblocks() bool {
	q := w.s.conn.q
	return w.response && w.s.bytes > 0 && w.s.sent == 0 && w.n <= q.limits.Bytes-q.bytes
}

func (c *Conn) wait(w *claim) {
	c.claims = append(c.claims, w)
	if c.waits == nil {
		c.waits = c.q.waiting.PushBack(c)
	}
	c.q.watch()
}

func (c *Conn) forget(w *claim) {
	c.claims = slices.DeleteFunc(c.claims, func(x *claim) bool { return x == w })
	if len(c.claims) == 0 && c.waits != nil {
		c.q.waiting.Remove(c.waits)
		c.waits = nil
	}
}

// fits tells whether a connection may have more. It never has more than it leaves free: so however many want everything, there is something for the next one.
func (s *Stream) fits(n int64) bool {
	free := s.conn.q.limits.Bytes - s.conn.q.bytes
	return n <= free && (s.conn.bytes == 0 || s.conn.bytes+n <= free)
}

func (s *Stream) take(n int64) {
	if s.conn.at != nil && !s.gone {
		s.bytes += n
		s.conn.bytes += n
		s.conn.q.bytes += n
	}
}

// grantLook bounds the connections that are looked at when something is free again.
const grantLook = 64

// grant gives what is free to those who wait, a claim of each connection in turn.
func (q *Quota) grant() {
	for range min(grantLook, q.waiting.Len()) {
		if q.bytes >= q.limits.Bytes {
			return
		}
		c := q.waiting.Front().Value.(*Conn)
		q.waiting.MoveToBack(c.waits)
		w := c.claims[max(0, slices.IndexFunc(c.claims, (*claim).unblocks))]
		if c.at == nil || w.s.fits(w.n) || w.unblocks() {
			w.s.take(w.n)
			close(w.granted)
			c.forget(w)
		}
		if q.waiting.Len() == 0 {
			return
		}
	}
}

// Drop releases reserved bytes that were not sent.
func (s *Stream) Drop(n int64) {
	s.conn.q.mu.Lock()
	defer s.conn.q.mu.Unlock()
	s.give(n, 0)
}

// Send marks reserved bytes as sent and waiting to be read.
func (s *Stream) Send(n int64) {
	c, q := s.conn, s.conn.q
	q.mu.Lock()
	defer q.mu.Unlock()
	if s.gone || c.at == nil {
		return
	}
	if s.sent == 0 {
		s.since = time.Now()
		c.unread[s] = struct{}{}
	}
	s.sent += n
	if q.overdue == nil {
		q.watch()
	}
}

// Free releases bytes that the client has read.
func (s *Stream) Free(n int64) {
	s.conn.q.mu.Lock()
	defer s.conn.q.mu.Unlock()
	s.give(n, n)
}

// give gives back bytes, of which some were sent.
func (s *Stream) give(n, sent int64) {
	c, q := s.conn, s.conn.q
	if s.gone || c.at == nil {
		return
	}
	s.bytes -= n
	s.sent -= sent
	c.bytes -= n
	q.bytes -= n
	switch {
	case sent == 0:
	case s.sent > 0:
		s.since = time.Now()
	default:
		delete(c.unread, s)
	}
	q.grant()
}

// hurry is the part of Unread that those have who keep others waiting.
const hurry = 20

// watch has closeOverdue run in time.
func (q *Quota) watch() {
	every := q.limits.Unread / 4
	if q.waiting.Len() > 0 {
		every = q.limits.Unread / hurry
	}
	switch {
	case q.overdue == nil:
		q.overdue, q.every = time.AfterFunc(every, q.closeOverdue), every
	case every < q.every:
		q.overdue.Reset(every)
		q.every = every
	}
}

// closeOverdue closes the connections of clients that don't read. It runs again as long as there are answers to be read.
func (q *Quota) closeOverdue() {
	var overdue []*Conn
	again := false
	q.mu.Lock()
	if q.overdue == nil {
		q.mu.Unlock()
		return
	}
	share := q.limits.Bytes / int64(max(q.conns.Len(), 1))
	for e := q.conns.Front(); e != nil; {
		next, c := e.Next(), e.Value.(*Conn)
		limit := q.limits.Unread
		if others := q.waiting.Len() > 1 || q.waiting.Len() == 1 && c.waits == nil; others && c.bytes > share {
			limit /= hurry
		}
		for s := range c.unread {
			if time.Since(s.since) >= limit {
				overdue = append(overdue, c)
				q.end(c)
				break
			}
		}
		again = again || c.at != nil && len(c.unread) > 0
		e = next
	}
	q.overdue.Stop() // it may have been set again while this one waited for the lock
	q.overdue = nil
	if again {
		q.watch()
	}
	q.mu.Unlock()
	for _, c := range overdue {
		c.close()
	}
}
