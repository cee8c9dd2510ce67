package pageapi

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"everpage/pageapi/access"
	"everpage/pageapi/frames"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

// Reads of pages go through connections of their own (package frames).

// A request is a query's branch, flags (uint32 each), LSN (uint64), relation and fork, wait in milliseconds (uint32 each),
// the name of its source padded to a multiple of 4 bytes, and blocks (uint32 each), little endian. The lowest byte of the
// flags has the constants below, the next one the length of the name.
const (
	requestFlags    = 4 // their offset
	requestHead     = 36
	maxQuickRequest = requestHead + 64 + 4*fewPages

	flagMain = 1

	flagQuestion = 4 // the request is not for pages; see question.go
	flagReach    = 8 // the question is also for the reach
)

func (q *query) append(b []byte) []byte {
	le := binary.LittleEndian
	source := q.source
	flags := uint32(len(source)) << 8
	if q.at.Main {
		flags |= flagMain
	}
	b = le.AppendUint32(le.AppendUint32(b, q.at.Branch), flags)
	b = le.AppendUint64(b, uint64(q.at.LSN))
	for _, n := range [...]uint32{q.rel.Spc, q.rel.DB, q.rel.Rel, uint32(q.rel.Fork), uint32(q.wait.Milliseconds())} {
		b = le.AppendUint32(b, n)
	}
	b = append(append(b, source...), "\x00\x00\x00"[:-len(source)&3]...)
	for _, block := range q.blocks {
		b = le.AppendUint32(b, block)
	}
	return b
}

func parseQuery(b []byte) (q query, err error) {
	if len(b) < requestHead || len(b)%4 != 0 || len(b) < requestHead+int(b[5]) {
		return q, fmt.Errorf("invalid page request of %d bytes", len(b))
	}
	le := binary.LittleEndian
	q.at = Position{Branch: le.Uint32(b), LSN: pg.LSN(le.Uint64(b[8:]))}
	q.at.Main = q.at.Branch != 0 && b[requestFlags]&flagMain != 0
	q.rel.RelFileLocator = pg.RelFileLocator{Spc: le.Uint32(b[16:]), DB: le.Uint32(b[20:]), Rel: le.Uint32(b[24:])}
	q.rel.Fork = pg.ForkNumber(min(le.Uint32(b[28:]), math.MaxUint8))
	q.wait = waitOf(le.Uint32(b[32:]))
	name := b[requestHead:][:b[5]]
	if string(name) == DefaultSource { // without an allocation
		q.source = DefaultSource
	} else {
		q.source = string(name)
	}
	b = b[requestHead+(len(name)+3)&^3:]
	q.blocks = make([]pg.BlockNumber, len(b)/4)
	for i := range q.blocks {
		q.blocks[i] = le.Uint32(b[4*i:])
	}
	return q, nil
}

// An answer with pages is answerPages (uint32), their LSN, the branch's newest readable one, the checksum (uint64 each) and the pages. One without is answerRefusal and a
// GetPagesResponse.
const (
	answerPages   = 0
	answerRefusal = 1
	answerReport  = 2 // see question.go
	answerHead    = 28
)

func (a *pagesAnswer) appendFrame(b []byte) ([]byte, error) {
	le := binary.LittleEndian
	if a.pages == nil {
		return proto.MarshalOptions{}.MarshalAppend(le.AppendUint32(b, answerRefusal), a.toWire())
	}
	b = le.AppendUint64(le.AppendUint32(b, answerPages), uint64(a.lsn))
	return le.AppendUint64(le.AppendUint64(b, uint64(a.readable)), a.checksum), nil
}

// parseFrame reads the answer to a query into a, and pages into dst. Which pages they are the checksum tells.
func (a *pagesAnswer) parseFrame(b []byte, id uint64, q *query, dst []byte) error {
	le := binary.LittleEndian
	if len(b) >= 4 && le.Uint32(b) == answerRefusal {
		var resp pb.GetPagesResponse
		if err := proto.Unmarshal(b[4:], &resp); err != nil {
			*a = pagesAnswer{broken: err}
		} else {
			a.fromWire(&resp, nil)
		}
		return nil
	}
	*a = pagesAnswer{id: id, rel: q.rel, blocks: q.blocks, dst: dst}
	if len(b) < answerHead || le.Uint32(b) != answerPages || len(b)-answerHead > len(dst) {
		a.broken = errAnswer
		return nil
	}
	a.lsn, a.readable, a.checksum = pg.LSN(le.Uint64(b[4:])), pg.LSN(le.Uint64(b[12:])), le.Uint64(b[20:])
	a.n = copy(dst, b[answerHead:])
	return nil
}

// serveFrames answers reads of pages on a connection until the client hangs up or ctx ends.
func (s *Server) serveFrames(ctx context.Context, c net.Conn, client countedPeer, l *limiter) error {
	stream, err := client.quota.Open()
	if err != nil {
		return errors.Join(err, c.Close())
	}
	defer stream.End(true)
	f := &framed{s: s, client: client, from: c.RemoteAddr(), l: l, out: pagesOut{pool: &s.pool, quota: stream}}
	return frames.Serve(ctx, c, f.quick, f.handle)
}

// framed answers the reads of pages of one connection.
type framed struct {
	s      *Server
	client countedPeer
	from   net.Addr
	l      *limiter
	out    pagesOut // of quick
}

// quick is a frames.Quick: it responds from the cache, on the connection's own goroutine. Everything else, including
// every error, is left to handle.
func (f *framed) quick(request []byte, answer func(...[]byte) error) (bool, error) {
	if len(request) > maxQuickRequest || f.client.check() != nil || access.Check(f.client.who, readPages) != nil {
		return false, nil
	}
	q, err := parseQuery(request)
	if err != nil {
		return false, err
	}
	s, err := f.s.serverOf(f.client.who, q.source)
	if err != nil || len(q.blocks) > fewPages {
		return false, nil
	}
	if isQuestion(request) {
		return s.answerNow(request, q.at.Branch, answer)
	}
	var a pagesAnswer
	if !s.readCached(&q, &a, &f.out) {
		a.drop()
		return false, nil
	}
	return true, f.send(&a, &f.out, answer)
}

// handle is a frames.Handler.
func (f *framed) handle(ctx context.Context, request []byte, answer func(...[]byte) error) error {
	if err := f.client.check(); CodeOf(err) == Unavailable {
		return err
	}
	q, err := parseQuery(request)
	if err != nil {
		return err
	}
	if isQuestion(request) {
		return answer(f.awaitReport(ctx, request, q.source, q.at.Branch))
	}
	var a pagesAnswer
	out := &pagesOut{pool: f.out.pool, quota: f.out.quota}
	if err := access.Check(f.client.who, readPages); err != nil {
		f.l.audit(f.client.who, f.from, readPages, err)
		a.status = statusOf(Errorf(Denied, "%w", err))
	} else if s, err := f.s.serverOf(f.client.who, q.source); err != nil {
		a.status = statusOf(err)
	} else {
		s.answer(ctx, &q, &a, out)
	}
	return f.send(&a, out, answer)
}

// send sends an answer, and gives its pages back.
func (f *framed) send(a *pagesAnswer, out *pagesOut, answer func(...[]byte) error) error {
	defer a.drop()
	head, err := a.appendFrame(make([]byte, 0, answerHead))
	if err != nil || a.pages == nil {
		return errors.Join(err, answer(head))
	}
	out.send(a.pages.Len())
	return answer(head, a.pages.ReadOnlyData())
}

// readPages is the method that reads of pages are, whatever way they come.
const readPages = "PageService/GetPages"

// lane is the connection that a client reads pages of a node through. It is made when it is needed.
type lane struct {
	mu      sync.Mutex
	current *dialed
}

// dialed is a connection, once ready is closed.
type dialed struct {
	ready chan struct{}
	conn  *frames.Conn
	err   error
}

func (d *dialed) over() bool {
	select {
	case <-d.ready:
	default:
		return false
	}
	if d.err != nil {
		return true
	}
	select {
	case <-d.conn.Ended():
		return true
	default:
		return false
	}
}

// laneWait bounds the time for a new connection.
const laneWait = 2 * time.Second

// conn waits for the connection, and tells whether it was there before. All who wait share its outcome.
func (l *lane) conn(ctx context.Context, n *node) (_ *frames.Conn, old bool, err error) {
	l.mu.Lock()
	d := l.current
	if old = d != nil && !d.over(); !old {
		l.end()
		d = &dialed{ready: make(chan struct{})}
		if !n.async(func() {
			defer close(d.ready)
			d.conn, d.err = n.greet()
		}) {
			l.mu.Unlock()
			return nil, false, errClosed
		}
		l.current = d
	}
	l.mu.Unlock()
	select {
	case <-d.ready:
		return d.conn, old, d.err
	case <-ctx.Done():
		return nil, old, ctx.Err()
	}
}

// close is for a client that is closed: nobody dials any more.
func (l *lane) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.end()
}

// end waits for what is left of the last connection.
func (l *lane) end() {
	if l.current != nil && l.current.conn != nil {
		_ = l.current.conn.Close() // what was asked on it has failed
	}
}

func (n *node) greet() (*frames.Conn, error) {
	ctx, cancel := context.WithTimeout(n.ctx, laneWait)
	defer cancel()
	raw, err := n.dial(ctx, n.address)
	if err != nil {
		return nil, err
	}
	if err := noticeSilence(raw); err != nil {
		return nil, errors.Join(err, raw.Close())
	}
	stop := context.AfterFunc(ctx, func() { _ = raw.Close() }) // in time, it fails the greeting; else the connection has ended when it is used
	defer stop()
	conn, err := frames.Greet(raw)
	if err != nil {
		return nil, errors.Join(ctx.Err(), err, raw.Close())
	}
	return conn, nil
}

// unheard is how long the other machine may say nothing to what it was sent.
const unheard = 13 * time.Second

// noticeSilence ends a connection to a machine that died without a word.
func noticeSilence(c net.Conn) error {
	if t, ok := c.(interface{ NetConn() net.Conn }); ok { // of TLS
		c = t.NetConn()
	}
	t, ok := c.(*net.TCPConn)
	if !ok {
		return nil
	}
	raw, err := t.SyscallConn()
	if err != nil {
		return err
	}
	cerr := raw.Control(func(fd uintptr) { err = setUserTimeout(fd, unheard) })
	return errors.Join(cerr, err, t.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: time.Second, Count: 3}))
}

// exchange sends a query and receives the response into s.answer. An error is that of the connection, and names the node.
func (s *pageStream) exchange(q *query, dst []byte) error {
	s.reused = s.lastID != 0
	s.lastID++
	conn, old, err := s.n.lanes[kindOf(len(q.blocks))].conn(s.ctx, s.n)
	s.reused = s.reused || old
	if err == nil {
		request := q.append(make([]byte, 0, requestHead+len(q.source)+3+4*len(q.blocks)))
		err = conn.Do(s.ctx, request, func(b []byte) error { return s.answer.parseFrame(b, s.lastID, q, dst) })
	}
	switch {
	case err == nil:
		return nil
	case s.ctx.Err() != nil:
		return errTimeout(s.n.address)
	}
	return Errorf(Unavailable, "node %s: %v", s.n.address, err) // not wrapped: a dial timeout is not the caller's deadline
}
