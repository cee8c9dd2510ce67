package store

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptrace"
	"sync"
	"sync/atomic"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/smithy-go/middleware"
)

var errStalled = errors.New("the service stopped sending data or accepting it")

// stallClient fails a request with errStalled once it has waited for the service for limit without progress. The time
// that the caller takes to produce the request's body, or to consume the response's, does not count.
type stallClient struct {
	s3.HTTPClient
	limit time.Duration
}

// operation is a request with all its attempts. The first is given a quarter of the limit until its response begins,
// because a new connection usually helps. That does not apply while the service is known to be slow.
type operation struct {
	stalls  int
	conn    *connection
	failure error // of the last attempt that ended before the caller's context
}

// slowMemory is how long a service counts as slow after a request that succeeded despite a long wait.
const slowMemory = time.Hour

type operationKey struct{}

// trackOperation puts an operation into the context of each attempt.
func (c *connection) trackOperation(stack *middleware.Stack) error {
	track := func(ctx context.Context, in middleware.InitializeInput, next middleware.InitializeHandler) (
		middleware.InitializeOutput, middleware.Metadata, error,
	) {
		op := &operation{conn: c}
		defer func() { c.stalled.Add(-int32(min(op.stalls, 1))) }()
		out, metadata, err := next.HandleInitialize(context.WithValue(ctx, operationKey{}, op), in)
		if errors.Is(err, context.DeadlineExceeded) && op.failure != nil {
			err = fmt.Errorf("%w; the attempt before: %v", err, op.failure)
		}
		return out, metadata, err
	}
	if err := stack.Initialize.Add(middleware.InitializeMiddlewareFunc("TrackOperation", track), middleware.Before); err != nil {
		return err
	}
	return stack.Deserialize.Add(middleware.DeserializeMiddlewareFunc("NoteFailure", noteFailure), middleware.Before)
}

// noteFailure keeps the error of an attempt, which the SDK drops if the deadline passes during its retries.
func noteFailure(ctx context.Context, in middleware.DeserializeInput, next middleware.DeserializeHandler) (
	middleware.DeserializeOutput, middleware.Metadata, error,
) {
	out, metadata, err := next.HandleDeserialize(ctx, in)
	if op, tracked := ctx.Value(operationKey{}).(*operation); tracked && ctx.Err() == nil {
		op.failure = err
	}
	return out, metadata, err
}

// Stalled returns an error while a request is being retried after a stall, which may take minutes to fail.
func (s *S3) Stalled() error {
	if s.conn.stalled.Load() == 0 {
		return nil
	}
	return &Error{Op: "retrying a request to", Name: s.String(), Kind: ErrUnavailable, Err: errStalled}
}

// inDoubtKey is the context key of an *atomic.Bool, which is set when a write was not definitely refused.
type inDoubtKey struct{}

// Do implements s3.HTTPClient.
func (c stallClient) Do(r *http.Request) (*http.Response, error) {
	x := &exchange{limit: c.limit, waitingSince: time.Now()}
	op, tracked := r.Context().Value(operationKey{}).(*operation)
	if tracked && op.stalls == 0 && time.Now().Unix() >= op.conn.slowUntil.Load() {
		x.limit /= 4
	}
	x.ctx, x.cancel = context.WithCancelCause(r.Context())
	x.sending = time.AfterFunc(x.limit, x.abort)
	r = r.WithContext(httptrace.WithClientTrace(x.ctx, &httptrace.ClientTrace{GotConn: x.gotConn}))
	if r.Body != nil && r.Body != http.NoBody {
		r.Body = requestBody{r.Body, x}
	}
	resp, err := c.HTTPClient.Do(r)
	x.mu.Lock()
	x.answered = true
	slow := max(x.longestWait, time.Since(x.waitingSince)) > c.limit/8
	x.sending.Stop()
	x.mu.Unlock()
	writes := r.Method == http.MethodPut || r.Method == http.MethodPost
	if inDoubt, ok := x.ctx.Value(inDoubtKey{}).(*atomic.Bool); ok && writes && (err != nil || resp.StatusCode/100 != 4) {
		inDoubt.Store(true)
	}
	if err != nil {
		defer x.cancel(nil)
		if err = x.explain(err); tracked && errors.Is(err, errStalled) {
			if op.stalls++; op.stalls == 1 {
				op.conn.stalled.Add(1)
			}
		}
		return nil, err
	}
	if tracked && slow {
		op.conn.slowUntil.Store(time.Now().Add(slowMemory).Unix())
	}
	x.limit = c.limit
	resp.Body = responseBody{resp.Body, x}
	return resp, nil
}

// exchange is one request and its response.
type exchange struct {
	limit   time.Duration
	ctx     context.Context
	cancel  context.CancelCauseFunc
	sending *time.Timer // runs until the response begins

	mu           sync.Mutex
	conn         net.Conn
	answered     bool // the transport may read the request's body even afterwards
	waitingSince time.Time
	longestWait  time.Duration
}

func (x *exchange) gotConn(i httptrace.GotConnInfo) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.conn = i.Conn
	if c, ok := i.Conn.(*tls.Conn); ok {
		x.conn = c.NetConn() // closing c would write to it
	}
}

// abort also closes the connection, because HTTP/2 would use it for the next attempt.
func (x *exchange) abort() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.cancel(errStalled)
	if x.conn != nil {
		x.conn.Close()
	}
}

// explain keeps a stall from being mistaken for the end of the caller's context, which is never retried.
func (x *exchange) explain(err error) error {
	switch cause := context.Cause(x.ctx); {
	case cause == errStalled:
		return fmt.Errorf("%w for %s", errStalled, x.limit)
	case cause == nil && errors.Is(err, context.DeadlineExceeded): // a timeout of the transport
		return fmt.Errorf("%w: %v", errStalled, err)
	}
	return err
}

type requestBody struct {
	io.ReadCloser
	x *exchange
}

func (b requestBody) Read(p []byte) (int, error) {
	b.x.sending.Stop()
	progressed := time.Now()
	n, err := b.ReadCloser.Read(p)
	b.x.mu.Lock()
	defer b.x.mu.Unlock()
	if !b.x.answered {
		b.x.longestWait, b.x.waitingSince = max(b.x.longestWait, progressed.Sub(b.x.waitingSince)), time.Now()
		b.x.sending.Reset(b.x.limit)
	}
	return n, err
}

type responseBody struct {
	io.ReadCloser
	x *exchange
}

func (b responseBody) Read(p []byte) (int, error) {
	defer time.AfterFunc(b.x.limit, b.x.abort).Stop()
	// A read of a chunked body returns only when p is full or the chunk ends, so a large p would hide progress.
	n, err := b.ReadCloser.Read(p[:min(len(p), 256<<10)])
	if err != nil && err != io.EOF {
		err = b.x.explain(err)
	}
	return n, err
}

func (b responseBody) Close() error {
	defer b.x.cancel(nil)
	return b.ReadCloser.Close()
}
