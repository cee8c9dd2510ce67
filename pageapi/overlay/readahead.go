package overlay

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// readAheadTimeout is the longest that a read-ahead waits for the nodes.
	readAheadTimeout = 5 * time.Second
	// readAheadPeriod is the time within which reads share a timer. Setting one for each would wake another thread.
	readAheadPeriod = time.Second
)

// ReadAhead is like ReadAt, but fails if remote pages do not arrive within a few seconds. It is for a caller that blocks
// access to the whole range meanwhile, and that calls ReadAt for the part that is needed. After it has waited in vain,
// it no longer waits at all until the nodes have answered a read.
func (f *File) ReadAhead(dst []byte, offset int64) (int, error) {
	r := &f.dir.readAheads
	if r.overdue.Load() {
		ended, cancel := context.WithCancel(f.dir.ctx)
		cancel()
		return f.ReadAtContext(ended, dst, offset)
	}
	ctx := r.context(f.dir.ctx)
	n, err := f.ReadAtContext(ctx, dst, offset)
	if err != nil && !errors.Is(err, io.EOF) && ctx.Err() != nil {
		r.overdue.Store(true)
	}
	return n, err
}

// readAheads bounds the duration of ReadAhead.
type readAheads struct {
	overdue atomic.Bool // one has timed out, and the nodes have answered no read since

	mu      sync.Mutex
	current context.Context
	began   time.Time
}

// context returns that of a read which begins now. It has no deadline, which would change how the client retries.
func (r *readAheads) context(parent context.Context) context.Context {
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.began) >= readAheadPeriod {
		ctx, cancel := context.WithCancel(parent)
		time.AfterFunc(readAheadTimeout, cancel)
		r.current = ctx
		r.began = time.Now()
	}
	return r.current
}
