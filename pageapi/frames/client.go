package frames

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// mostAnswer is the longest answer that a client takes, bytes.
const mostAnswer = 16 << 20

// Conn is a client connection. It is safe for concurrent use.
//
// One goroutine at a time reads from the connection. If a single request is in flight, its caller reads the response,
// which avoids a goroutine wakeup. Otherwise a background goroutine reads for all callers. It also reads while the
// connection is idle, to detect when it closes.
type Conn struct {
	c    net.Conn
	w    *writer
	done sync.WaitGroup

	// Of who reads.
	r      *bufio.Reader
	answer partly

	mu      sync.Mutex
	waiting map[uint64]chan *[]byte
	last    uint64        // number of a request
	reading bool          // somebody does
	own     uint64        // the request of who reads for itself; 0: nobody does
	hurried bool          // who reads for itself was told to stop, by a deadline
	turn    chan struct{} // has room; tells the connection's own goroutine that it is the one who reads
	err     error         // why the connection has ended
	ended   chan struct{}
}

// partly is an answer of which a part has come.
type partly struct {
	id uint64
	b  *[]byte // nil: not even the header is there
	n  int     // bytes that have come
}

// Greet performs the client handshake on a new connection. It returns ErrOther if the server does not support the
// protocol. The caller sets the deadline, and closes the connection on error.
func Greet(c net.Conn) (*Conn, error) {
	if _, err := io.WriteString(c, Greeting); err != nil {
		return nil, err
	}
	// A server of gRPC says something of its own, without waiting for the whole greeting. One that only hangs up may be about to stop.
	r := bufio.NewReaderSize(c, buffered)
	first, err := r.Peek(1)
	if err != nil {
		return nil, err
	}
	if first[0] != Greeting[0] {
		return nil, ErrOther
	}
	said := make([]byte, len(Greeting))
	if _, err := io.ReadFull(r, said); err != nil {
		return nil, err
	}
	if string(said) != Greeting {
		return nil, ErrOther
	}
	k := &Conn{c: c, w: newWriter(c), r: r, waiting: map[uint64]chan *[]byte{}, turn: make(chan struct{}, 1), ended: make(chan struct{})}
	k.done.Go(k.readForOthers)
	return k, nil
}

// Close closes the connection and fails all requests in flight.
func (k *Conn) Close() error {
	k.end(net.ErrClosed)
	k.done.Wait()
	return nil
}

// Ended returns a channel that is closed when the connection ends. On an idle connection, detection may take up to two
// seconds.
func (k *Conn) Ended() <-chan struct{} { return k.ended }

func (k *Conn) end(err error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.err == nil {
		k.err = errors.Join(err, k.c.Close())
		close(k.ended)
	}
}

func (k *Conn) overError() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return fmt.Errorf("connection closed: %w", k.err)
}

// quiet is how long nobody asks for anything until the connection's own goroutine reads again. A timer that runs out often would make each wait for an answer longer.
const quiet = time.Second

// readForOthers is the connection's own goroutine.
func (k *Conn) readForOthers() {
	look := time.NewTimer(0)
	defer look.Stop()
	for seen := uint64(0); ; {
		select {
		case <-k.turn:
		case <-look.C:
			look.Reset(quiet)
			k.mu.Lock()
			idle := !k.reading && k.last == seen
			seen = k.last
			k.reading = k.reading || idle
			k.mu.Unlock()
			if !idle {
				continue
			}
		case <-k.ended:
			return
		}
		if _, err := k.read(0); err != nil {
			k.end(err)
			return
		}
	}
}

// buffers are those of answers.
var buffers = sync.Pool{New: func() any { return new([]byte) }}

// inARow is after how many requests, of which each was the only one under way, the connection's own goroutine leaves reading to those who ask.
const inARow = 8

// read hands answers to those who wait for them, until that to the reader's own request is there, which it returns. Without one (0) it does so as long as there are
// several requests at a time.
func (k *Conn) read(own uint64) (*[]byte, error) {
	for single := 0; ; {
		id, b, err := k.next()
		if err != nil {
			return nil, err
		}
		k.mu.Lock()
		answer := k.waiting[id]
		delete(k.waiting, id)
		if single++; len(k.waiting) > 0 {
			single = 0
		}
		over := id == own || own == 0 && single == inARow
		if over {
			k.leave()
		}
		k.mu.Unlock()
		switch {
		case id == own:
			return b, nil
		case answer != nil:
			answer <- b // has room
		default: // given up
			buffers.Put(b)
		}
		if over {
			return nil, nil
		}
	}
}

// leave is for who reads no more. Under k.mu.
func (k *Conn) leave() {
	if k.hurried {
		_ = k.c.SetReadDeadline(time.Time{}) // else the next read says why
	}
	k.own, k.hurried = 0, false
	if k.reading = len(k.waiting) > 0; k.reading {
		k.turn <- struct{}{} // has room: one reads at a time
	}
}

// next reads an answer. After a deadline it can go on where it was.
func (k *Conn) next() (id uint64, b *[]byte, err error) {
	a := &k.answer
	if a.b == nil {
		id, n, err := readHeader(k.r, mostAnswer)
		if err != nil {
			return 0, nil, err
		}
		b := buffers.Get().(*[]byte)
		if cap(*b) < n {
			*b = make([]byte, n)
		}
		*b = (*b)[:n]
		*a = partly{id: id, b: b}
	}
	n, err := io.ReadFull(k.r, (*a.b)[a.n:])
	a.n += n
	if a.n < len(*a.b) {
		return 0, nil, err
	}
	id, b = a.id, a.b
	*a = partly{}
	return id, b, nil
}

// Do sends a request and calls use with the response, which is valid until use returns. If ctx or the connection ends
// first, Do returns the cause.
func (k *Conn) Do(ctx context.Context, request []byte, use func(answer []byte) error) error {
	answer := make(chan *[]byte, 1)
	k.mu.Lock()
	if k.err != nil {
		defer k.mu.Unlock()
		return fmt.Errorf("connection closed: %w", k.err)
	}
	k.last++
	id := k.last
	k.waiting[id] = answer
	others := k.reading || len(k.waiting) > 1
	k.mu.Unlock()
	if err := k.w.write(id, others, request); err != nil {
		k.end(err)
		return err
	}
	b, err := k.await(ctx, id, answer)
	if err != nil {
		return err
	}
	err = use(*b)
	buffers.Put(b)
	return err
}

func (k *Conn) await(ctx context.Context, id uint64, answer <-chan *[]byte) (*[]byte, error) {
	k.mu.Lock()
	_, waits := k.waiting[id]
	if waits && !k.reading {
		k.reading = true
		if len(k.waiting) == 1 {
			k.own = id
			k.mu.Unlock()
			return k.readOwn(ctx, id)
		}
		k.turn <- struct{}{} // has room: nobody was reading
	}
	k.mu.Unlock()
	select {
	case b := <-answer:
		return b, nil
	case <-ctx.Done():
		k.forget(id)
		return nil, context.Cause(ctx)
	case <-k.ended:
		select {
		case b := <-answer: // came before
			return b, nil
		default:
			return nil, k.overError()
		}
	}
}

// readOwn is for who reads for itself.
func (k *Conn) readOwn(ctx context.Context, id uint64) (*[]byte, error) {
	stop := context.AfterFunc(ctx, func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		if k.own == id {
			k.hurried = true
			_ = k.c.SetReadDeadline(past) // a connection that is closed reads nothing either
		}
	})
	defer stop()
	b, err := k.read(id)
	if err == nil {
		return b, nil
	}
	k.mu.Lock()
	hurried := k.hurried && k.err == nil && errors.Is(err, os.ErrDeadlineExceeded)
	if hurried {
		delete(k.waiting, id)
		k.leave()
	}
	k.mu.Unlock()
	if !hurried {
		k.end(err)
		return nil, k.overError()
	}
	k.giveUp(id)
	return nil, context.Cause(ctx)
}

func (k *Conn) forget(id uint64) {
	k.mu.Lock()
	_, waits := k.waiting[id]
	delete(k.waiting, id)
	k.mu.Unlock()
	if waits {
		k.giveUp(id)
	}
}

// giveUp tells the server that nobody waits for an answer any more.
func (k *Conn) giveUp(id uint64) {
	if err := k.w.write(id, false); err != nil {
		k.end(err)
	}
}
