package retry

import (
	"sync"
	"time"
)

// UntilTick returns the time until the next multiple of a period on the clock. Pollers that wait for it wake up
// together, which costs a process with many of them a fraction of separate wake-ups.
func UntilTick(period time.Duration) time.Duration {
	return period - time.Duration(time.Now().UnixNano())%period
}

// Ticker is like time.Ticker, but aligned as by UntilTick, so the first tick may come immediately.
type Ticker struct {
	C <-chan struct{}

	mu    sync.Mutex
	timer *time.Timer // nil once stopped
}

// NewTicker starts a ticker, which must be stopped.
func NewTicker(period time.Duration) *Ticker {
	c := make(chan struct{}, 1)
	t := &Ticker{C: c}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = time.AfterFunc(UntilTick(period), func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if t.timer == nil {
			return
		}
		t.timer.Reset(UntilTick(period))
		select {
		case c <- struct{}{}:
		default:
		}
	})
	return t
}

// Stop stops the ticker.
func (t *Ticker) Stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.timer != nil {
		t.timer.Stop()
		t.timer = nil
	}
}
