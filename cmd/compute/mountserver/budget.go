package mountserver

import (
	"sync"
	"sync/atomic"

	"everpage/cluster/mountmode"
	"everpage/pageapi/overlay"
)

// The shares of a mount's limit, in percent.
const (
	evictDownTo     = 50
	evictAbove      = 60
	coolDownTo      = 65 // hot pages count as cold as far as that needs, once the mount is tight
	tightAbove      = 70 // the base moves beyond the last checkpoint, and WAL is received only as replay needs it
	behindAbove     = 80 // hot pages are evicted if the cold ones cannot be
	fullAbove       = 88 // replay waits for eviction, and writes of pages are slowed down
	growthPerPass   = 1  // above that, while nothing can be evicted
	moveShare       = 5  // pages that one move of the base fetches
	cacheUpTo       = 85 // the cache takes unused space up to this share
	cacheShare      = 20 // hot pages of the cache, for which eviction makes room
	leastCacheShare = 3
)

// outcome is how the evictor's last pass ended. It decides whether it helps to delay the server.
type outcome int32

const (
	progressing outcome = iota // eviction frees space
	exhausted                  // only the server can, by its next checkpoint or the end of a query
	stalled                    // the nodes are away or behind
	stranded                   // the base can never move again, and all that it allows is evicted
	lifted                     // the limit no longer applies
)

// budget knows how much of its limit a mount uses.
type budget struct {
	limit    atomic.Int64
	pressure chan struct{} // asks the evictor for a pass
	cache    cacheSizer
	mode     mountmode.Mode

	storage     atomic.Pointer[storage] // nil until the overlay is open
	primary     atomic.Bool
	active      atomic.Bool  // the server has written since the evictor last looked
	last        atomic.Int32 // an outcome
	segmentSize atomic.Int64 // of the WAL; 0: not known yet

	mu        sync.Mutex
	tolerance tolerance
}

// storage is what a budget needs of an overlay.Dir.
type storage interface {
	FileBytes() int64
	HotCacheBytes() int64
	LimitCache(bytes int64)
	Activity() overlay.Activity
}

func newBudget(limit int64, mode mountmode.Mode) *budget {
	b := &budget{mode: mode, pressure: make(chan struct{}, 1)}
	b.limit.Store(limit)
	b.cache.budget = b
	b.cache.reserved.Store(cacheShare)
	return b
}

// watch connects the budget to the overlay, once that is open.
func (b *budget) watch(s storage) {
	b.storage.Store(&s)
	b.tolerate((*occupancy).acceptExcess)
	b.cache.fit()
}

// resize changes the limit, and reports whether it was another one.
func (b *budget) resize(limit int64) bool {
	if b.limit.Swap(limit) == limit {
		return false
	}
	b.tolerate((*occupancy).acceptExcess)
	signal(b.pressure)
	return true
}

// used returns the space in use, without that part of the cache which gives way at once.
func (b *budget) used() int64 {
	s := b.storage.Load()
	if s == nil {
		return 0
	}
	return (*s).FileBytes() + b.cache.protected(*s)
}

// occupancy returns the present state.
func (b *budget) occupancy() occupancy {
	o := occupancy{
		primary: b.primary.Load(), mode: b.mode, last: b.outcome(),
		segmentSize: b.segmentSize.Load(), percent: b.share(1), used: b.used(),
	}
	if s := b.storage.Load(); s != nil {
		o.evicted = (*s).Activity().EvictedBytes
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	o.tolerance = b.tolerance
	return o
}

// tolerate applies a change to the tolerance.
func (b *budget) tolerate(change func(*occupancy)) {
	o := b.occupancy()
	b.mu.Lock()
	defer b.mu.Unlock()
	o.tolerance = b.tolerance
	change(&o)
	b.tolerance = o.tolerance
}

// share returns a part of the limit, after setting two WAL segments aside. They appear at once and cannot be delayed: the
// one that the WAL receiver creates next, and the one that a checkpoint preallocates.
func (b *budget) share(percent int64) int64 { return b.shareOf(b.limit.Load(), percent) }

func (b *budget) shareOf(limit, percent int64) int64 {
	return (limit - min(2*b.segmentSize.Load(), limit/4)) / 100 * percent
}

// passed records how a pass has ended. If nothing can be evicted, a standby must get on to its next checkpoint.
func (b *budget) passed(o outcome) {
	if o == exhausted && !b.primary.Load() {
		b.tolerate((*occupancy).acceptExcess)
	}
	b.last.Store(int32(o))
}

func (b *budget) lift()                    { b.passed(lifted) }
func (b *budget) outcome() outcome         { return outcome(b.last.Load()) }
func (b *budget) above(percent int64) bool { return b.used() > b.share(percent) }
