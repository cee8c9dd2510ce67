package mountserver

import (
	"math"
	"sync"
)

// writeRoom is the share of the limit that a primary may always write beyond what cannot be evicted.
const writeRoom = fullAbove - behindAbove

// primaryThrottle delays a primary's writes of pages, but only while eviction can help. They are paced above a ceiling,
// which is the highest of:
//
//   - the share at which a mount is full;
//   - what eviction cannot free, such as WAL and temporary files, plus writeRoom;
//   - an excess, as after an outage or a reduction of the limit. That falls by half of what is evicted, so that the
//     server goes on while the mount shrinks.
//
// Once eviction has achieved nothing for longestPageDelay, nothing waits until it works again.
type primaryThrottle struct {
	budget *budget

	mu          sync.Mutex
	suspended   bool
	unevictable int64
	excess      int64 // the size that was accepted
	evictedThen int64 // budget.evicted at that time
}

// admit returns when so many bytes of pages may be written.
func (t *primaryThrottle) admit(bytes int) {
	switch t.budget.pacer.pace(bytes, t.ceiling()) {
	case futile:
		t.suspend()
	case outrun:
		t.acceptExcess()
	}
}

func (t *primaryThrottle) ceiling() int64 {
	b := t.budget
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.suspended {
		return math.MaxInt64
	}
	return max(b.share(fullAbove), t.unevictable+b.share(writeRoom), t.remainingExcess())
}

// remainingExcess requires t.mu.
func (t *primaryThrottle) remainingExcess() int64 {
	return t.excess - (t.budget.evicted()-t.evictedThen)/2
}

// setExcess requires t.mu.
func (t *primaryThrottle) setExcess(bytes int64) {
	t.excess = bytes
	t.evictedThen = t.budget.evicted()
}

// acceptExcess lets writes pass at the present size.
func (t *primaryThrottle) acceptExcess() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.setExcess(t.budget.used() + t.budget.share(growthPerPass))
}

func (t *primaryThrottle) suspend() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.suspended = true
}

func (t *primaryThrottle) isSuspended() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.suspended
}

// resume is called after each pass that shows eviction to work, with the bytes that it cannot free.
func (t *primaryThrottle) resume(unevictable int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	excess := t.budget.used() + t.budget.share(writeRoom)
	if !t.suspended {
		excess = min(excess, t.remainingExcess())
	}
	t.setExcess(excess)
	t.suspended = false
	t.unevictable = unevictable
}
