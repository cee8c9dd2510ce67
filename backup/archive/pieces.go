package archive

import (
	"bytes"
	"context"
	"io"
	"sync"

	"everpage/backup/store"
)

// A quiet primary fills a segment in thousands of pieces. This file reads them without waiting for one request after
// another. Once the segment is whole, readers prefer that, and garbage collection deletes the pieces.

const (
	pieceRequests = 16        // concurrent requests for the pieces of one segment
	maxPrefetched = 512 << 10 // bytes of WAL in a piece that waits in memory for its turn
)

// prefetcher reads a list of objects in order, and requests small pieces ahead of their turn.
type prefetcher struct {
	ctx     context.Context
	cancel  context.CancelFunc
	store   store.Store
	id      ID
	waiting []object
	started []func(io.Writer) error // each writes the WAL of one object
	running sync.WaitGroup
}

// newPrefetcher returns a prefetcher, which the caller must close.
func newPrefetcher(ctx context.Context, s store.Store, id ID, objects []object) *prefetcher {
	ctx, cancel := context.WithCancel(ctx)
	return &prefetcher{ctx: ctx, cancel: cancel, store: s, id: id, waiting: objects}
}

func (p *prefetcher) close() {
	p.cancel()
	p.running.Wait()
}

// next writes the WAL of the next object, which must exist.
func (p *prefetcher) next(w io.Writer) error {
	for len(p.waiting) > 0 && len(p.started) < pieceRequests {
		p.started = append(p.started, p.start(p.waiting[0]))
		p.waiting = p.waiting[1:]
	}
	write := p.started[0]
	p.started = p.started[1:]
	return write(w)
}

// start returns a function that writes the WAL of an object. A large object is not read until then.
func (p *prefetcher) start(o object) func(io.Writer) error {
	if o.whole() || o.to-o.from > maxPrefetched {
		return func(w io.Writer) error { return read(p.ctx, w, p.store, p.id, o) }
	}
	var content bytes.Buffer
	done := make(chan error, 1)
	p.running.Go(func() { done <- read(p.ctx, &content, p.store, p.id, o) })
	return func(w io.Writer) error {
		if err := <-done; err != nil {
			return err
		}
		_, err := content.WriteTo(w)
		return err
	}
}
