package backup

import (
	"context"
	"sync"
	"sync/atomic"
)

const (
	maxExtents = 32 << 20           // bytes of objects that are kept, by default
	scanLead   = maxExtents * 3 / 8 // of these, that a scan reads ahead in all its layers
	readers    = 16                 // windows that are read ahead concurrently, by default
)

// extents caches the parts of objects that were read last, since the readers of a layer ask for the same ones repeatedly.
type extents struct {
	limit       int64 // of bytes
	readers     int
	restoreLead int64 // replaces scanLead unless it is 0; see wholechunks.go

	mu    sync.Mutex
	clock uint64
	bytes int64
	m     map[extentKey]*extent

	ahead chan func(context.Context) // downloads for readAhead

	scans        atomic.Int32 // that go on side by side
	askedAt      atomic.Int64 // when a scan asked last, in Unix nanoseconds
	downloadedAt atomic.Int64 // when a window was downloaded last, in Unix nanoseconds
	scannedBytes atomic.Int64 // that were downloaded as windows
}

type extentKey struct {
	object string
	start  int64
	length int64
}

type extent struct {
	started atomic.Bool   // false while its download is queued
	done    chan struct{} // closed once b and err are set
	b       []byte
	err     error
	used    uint64
}

func newExtents() *extents {
	return &extents{limit: maxExtents, readers: readers, m: map[extentKey]*extent{}, ahead: make(chan func(context.Context))}
}

// readAhead downloads the windows that scans come to next, until ctx ends. Without it scans wait for each window.
func (c *extents) readAhead(ctx context.Context) {
	var all sync.WaitGroup
	defer all.Wait()
	for range c.readers {
		all.Go(func() {
			for {
				select {
				case <-ctx.Done():
					return
				case download := <-c.ahead:
					download(ctx)
				}
			}
		})
	}
}

// enqueue passes a download to readAhead, unless that is too busy.
func (c *extents) enqueue(download func(context.Context)) bool {
	select {
	case c.ahead <- download:
		return true
	default:
		return false
	}
}

// prefetch has an extent downloaded in the background. Whoever needs it hears of an error.
func (c *extents) prefetch(key extentKey, read func(context.Context) ([]byte, error)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	download := func(ctx context.Context) {
		if e := c.find(key); e != nil {
			c.fill(key, e, func() ([]byte, error) { return read(ctx) })
		}
	}
	if c.m[key] != nil || c.enqueue(download) {
		c.use(key)
	}
}

// get returns an extent. It does not wait for a download that is still queued, but runs it.
func (c *extents) get(key extentKey, read func() ([]byte, error)) ([]byte, error) {
	c.mu.Lock()
	e := c.use(key)
	c.mu.Unlock()
	c.fill(key, e, read)
	<-e.done
	return e.b, e.err
}

// use finds or adds an extent, and makes it the most recent one. The caller holds mu.
func (c *extents) use(key extentKey) *extent {
	e := c.m[key]
	if e == nil {
		e = &extent{done: make(chan struct{})}
		c.m[key] = e
		c.bytes += key.length
	}
	c.clock++
	e.used = c.clock
	for c.bytes > c.limit && len(c.m) > 1 {
		c.evict()
	}
	return e
}

// fill downloads an extent, unless another caller has begun to.
func (c *extents) fill(key extentKey, e *extent, read func() ([]byte, error)) {
	if e.started.Swap(true) {
		return
	}
	defer close(e.done)
	e.b, e.err = read()
	c.mu.Lock()
	defer c.mu.Unlock()
	if e.err != nil && c.m[key] == e {
		c.drop(key)
	}
}

func (c *extents) find(key extentKey) *extent {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.m[key]
}

// has tells whether an extent is kept, being read or queued.
func (c *extents) has(key extentKey) bool { return c.find(key) != nil }

// drop forgets an extent. The caller holds mu.
func (c *extents) drop(key extentKey) {
	delete(c.m, key)
	c.bytes -= key.length
}

// forget drops all of a part of an object.
func (c *extents) forget(object string, offset, length int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key := range c.m {
		if key.object == object && key.start >= offset && key.start < offset+length {
			c.drop(key)
		}
	}
}

// evict lets go of the extent that was used longest ago. The caller holds mu.
func (c *extents) evict() {
	var oldest extentKey
	var used uint64
	for k, e := range c.m {
		if used == 0 || e.used < used {
			oldest, used = k, e.used
		}
	}
	c.drop(oldest)
}
