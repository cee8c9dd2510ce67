// Package ratelog limits the rate of log lines that unauthenticated peers can cause, so that they cannot fill the disk.
package ratelog

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// fullLines may follow one another at once, and later one each lineEvery: some 3 MB a day.
	fullLines = 60
	lineEvery = 10 * time.Second
	// countedFor is how long lines are only counted before the log tells how many there were.
	countedFor = time.Minute
)

// New returns a logger that writes to l at a limited rate. Lines over the limit are counted, and once a minute the
// first of them is written with the count.
func New(l *slog.Logger) *slog.Logger {
	return slog.New(&lines{l.Handler(), &lineQuota{full: rate.NewLimiter(rate.Every(lineEvery), fullLines)}})
}

// lineQuota is shared by all loggers that were derived from one.
type lineQuota struct {
	full *rate.Limiter

	mu      sync.Mutex
	counted int
}

type lines struct {
	slog.Handler
	q *lineQuota
}

// WithAttrs implements slog.Handler.
func (h *lines) WithAttrs(a []slog.Attr) slog.Handler { return &lines{h.Handler.WithAttrs(a), h.q} }

// WithGroup implements slog.Handler.
func (h *lines) WithGroup(name string) slog.Handler { return &lines{h.Handler.WithGroup(name), h.q} }

// Handle implements slog.Handler.
func (h *lines) Handle(ctx context.Context, r slog.Record) error {
	if h.q.full.Allow() {
		return h.Handler.Handle(ctx, r)
	}
	h.q.mu.Lock()
	defer h.q.mu.Unlock()
	if h.q.counted++; h.q.counted == 1 {
		first := r.Clone()
		time.AfterFunc(countedFor, func() { h.sum(first) })
	}
	return nil
}

// sum tells how many lines were left out.
func (h *lines) sum(example slog.Record) {
	h.q.mu.Lock()
	n := h.q.counted
	h.q.counted = 0
	h.q.mu.Unlock()
	r := slog.NewRecord(time.Now(), example.Level, example.Message, 0)
	example.Attrs(func(a slog.Attr) bool {
		r.AddAttrs(a)
		return true
	})
	r.AddAttrs(slog.Int("and_others", n-1), slog.Duration("within", countedFor))
	_ = h.Handler.Handle(context.Background(), r) // as slog.Logger does
}
