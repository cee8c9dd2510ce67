// Package retry provides backoff and timers for retry and polling loops, and a lock that may be held across them.
package retry

import (
	"context"
	"math/rand/v2"
	"time"
)

// Backoff is an exponential backoff: Min after the first failure, doubling with each further one up to Max.
type Backoff struct{ Min, Max time.Duration }

// After returns the delay after n consecutive failures, n ≥ 1. Random jitter subtracts up to half, so that nodes that
// lost the same server do not reconnect simultaneously.
func (b Backoff) After(n int) time.Duration {
	d := b.Min
	for ; n > 1 && d < b.Max; n-- {
		d *= 2
	}
	d = min(d, b.Max)
	return d - rand.N(d/2+1)
}

// Sleep waits for d. If ctx is done first, it returns the cause.
func Sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-t.C:
		return nil
	}
}
