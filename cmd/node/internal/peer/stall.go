package peer

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// stallLimit is how long a call waits for a peer's next message. Keepalives detect a lost peer much sooner; this
	// limit is for one that answers them but is stuck, for example on its disk.
	stallLimit = time.Minute
	// maxDoublings is how often consecutive stalls of a method double its limit, so that a slow peer succeeds in the end.
	maxDoublings = 4
)

// errStalled has the code of a lost connection, so callers retry it in the same way, on another replica if there is one.
var errStalled = status.Error(codes.Unavailable, "the call made no progress and was canceled")

// stallConn fails calls that make no progress. The time between a stream's operations is the caller's, and does not count.
type stallConn struct {
	grpc.ClientConnInterface

	mu        sync.Mutex
	doublings map[string]int // by method
}

func limitStalls(c grpc.ClientConnInterface) *stallConn {
	return &stallConn{ClientConnInterface: c, doublings: map[string]int{}}
}

// Invoke implements grpc.ClientConnInterface.
func (c *stallConn) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	w := c.watch(ctx, method)
	return w.end(w.wait(func() error { return c.ClientConnInterface.Invoke(w.ctx, method, req, reply, opts...) }))
}

// NewStream implements grpc.ClientConnInterface.
func (c *stallConn) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	w := c.watch(ctx, method)
	if err := w.wait(func() (err error) {
		w.ClientStream, err = c.ClientConnInterface.NewStream(w.ctx, desc, method, opts...)
		return err
	}); err != nil {
		return nil, w.end(err)
	}
	return w, nil
}

// watchedCall is one call on a stallConn.
type watchedCall struct {
	grpc.ClientStream // nil for a unary call

	conn   *stallConn
	method string
	limit  time.Duration
	ctx    context.Context
	cancel context.CancelCauseFunc
}

func (c *stallConn) watch(ctx context.Context, method string) *watchedCall {
	c.mu.Lock()
	defer c.mu.Unlock()
	w := &watchedCall{conn: c, method: method, limit: stallLimit << c.doublings[method]}
	w.ctx, w.cancel = context.WithCancelCause(ctx)
	return w
}

// wait runs an operation that waits for the peer.
func (w *watchedCall) wait(operation func() error) error {
	defer time.AfterFunc(w.limit, func() { w.cancel(errStalled) }).Stop()
	err := operation()
	if err != nil && err != io.EOF && context.Cause(w.ctx) == errStalled {
		return errStalled
	}
	return err
}

// end records the outcome of the call, and returns it.
func (w *watchedCall) end(err error) error {
	w.cancel(nil)
	c := w.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case err == nil, err == io.EOF:
		delete(c.doublings, w.method)
	case errors.Is(err, errStalled) && w.limit == stallLimit<<c.doublings[w.method]: // concurrent stalls count once
		c.doublings[w.method] = min(c.doublings[w.method]+1, maxDoublings)
	}
	return err
}

// SendMsg implements grpc.ClientStream.
func (w *watchedCall) SendMsg(m any) error {
	return w.wait(func() error { return w.ClientStream.SendMsg(m) })
}

// RecvMsg implements grpc.ClientStream.
func (w *watchedCall) RecvMsg(m any) error {
	if err := w.wait(func() error { return w.ClientStream.RecvMsg(m) }); err != nil {
		return w.end(err)
	}
	return nil
}
