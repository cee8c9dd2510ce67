package store

import (
	"context"
	"io"
	"sync"

	"golang.org/x/time/rate"
)

// Limited wraps a Store and limits its combined upload and download rate, averaged over a few seconds.
type Limited struct {
	Store
	limiter *rate.Limiter
}

// Rate is a limit that several stores can share. The zero value is no limit.
type Rate struct{ limiter *rate.Limiter }

// NewRate returns a limit in bytes per second; 0 means no limit.
func NewRate(bytesPerSecond int64) Rate {
	if bytesPerSecond <= 0 {
		return Rate{}
	}
	return Rate{rate.NewLimiter(rate.Limit(bytesPerSecond), int(bytesPerSecond))}
}

// Limit returns a store whose transfers to and from s count against r.
func (r Rate) Limit(s Store) Store {
	if r.limiter == nil {
		return s
	}
	return &Limited{Store: s, limiter: r.limiter}
}

// Put implements Store.
func (l *Limited) Put(ctx context.Context, name string, body Body) error {
	return l.Store.Put(ctx, name, &limitedBody{Body: body, l: l, ctx: ctx})
}

// Get implements Store.
func (l *Limited) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	r, err := l.Store.Get(ctx, name, offset, length)
	if err != nil {
		return nil, err
	}
	return &limitedReader{ReadCloser: r, l: l, ctx: ctx}, nil
}

type limitedReader struct {
	io.ReadCloser
	l   *Limited
	ctx context.Context
}

func (r *limitedReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p[:min(len(p), r.l.limiter.Burst())])
	if n > 0 {
		if err := r.l.take(r.ctx, n); err != nil {
			return 0, err
		}
	}
	return n, err
}

// take waits until n bytes may go.
func (l *Limited) take(ctx context.Context, n int) error {
	for n > 0 {
		part := min(n, l.limiter.Burst())
		if err := l.limiter.WaitN(ctx, part); err != nil {
			return err
		}
		n -= part
	}
	return nil
}

// limitedBody is paid for where it is read the first time: its checksum is made of it before it is sent.
type limitedBody struct {
	Body
	l   *Limited
	ctx context.Context

	mu   sync.Mutex
	paid int64
}

func (b *limitedBody) ReadAt(p []byte, at int64) (int, error) {
	n, err := b.Body.ReadAt(p, at)
	b.mu.Lock()
	pay := at + int64(n) - b.paid
	b.paid = max(b.paid, at+int64(n))
	b.mu.Unlock()
	if pay > 0 {
		if err := b.l.take(b.ctx, int(pay)); err != nil {
			return 0, err
		}
	}
	return n, err
}
