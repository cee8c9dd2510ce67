package overlay

import (
	"context"
	"sync"
	"time"
)

const (
	// readAheadTimeout is the longest that a read-ahead waits for the nodes.
	readAheadTimeout = 5 * time.Second
	// readAheadPeriod is the time within which reads share a timer. Setting one for each would wake another thread.
	readAheadPeriod = time.Second
)

// ReadAhead is like ReadAt, but fails if remote pages do not arrive within a few seconds. It is for a caller that blocks
// access to the whole range meanwhile, and that calls ReadAt for the part that is needed.
func (f *File) ReadAhead(dst []byte, offset int64) (int, error) {
	return f.read(f.dir.readAheads.context(f.dir.ctx), dst, offset)
}

// readAheads bounds the duration of ReadAhead.
type readAheads struct {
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
