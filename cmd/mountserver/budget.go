package mountserver

import (
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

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

// budget slows down a server that writes faster than pages are evicted. It implements fusefs.Limiter and
// fusefs.Reserver.
type budget struct {
	limit    atomic.Int64
	pressure chan struct{} // asks the evictor for a pass
	replay   replayWatch
	pacer    pacer
	throttle primaryThrottle
	wal      *walPacer // nil unless the mount is disposable
	cache    cacheSizer

	storage     atomic.Pointer[storage] // nil until the overlay is open
	primary     atomic.Bool             // only throttle applies
	active      atomic.Bool             // the server has written since the evictor last looked
	last        atomic.Int32            // an outcome
	allowance   atomic.Int64            // size up to which pages are written although the mount is full
	segmentSize atomic.Int64            // of the WAL; 0: not known yet
}

// storage is what a budget needs of an overlay.Dir.
type storage interface {
	FileBytes() int64
	HotCacheBytes() int64
	LimitCache(bytes int64)
	Activity() overlay.Activity
}

func newBudget(limit int64) *budget {
	b := &budget{pressure: make(chan struct{}, 1), replay: replayWatch{startup: map[uint32]bool{}}}
	b.limit.Store(limit)
	b.pacer.budget = b
	b.throttle.budget = b
	b.cache.budget = b
	b.cache.reserved.Store(cacheShare)
	return b
}

// watch connects the budget to the overlay, once that is open.
func (b *budget) watch(s storage) {
	b.storage.Store(&s)
	b.throttle.acceptExcess()
	b.cache.fit()
}

// resize changes the limit, and reports whether it was another one.
func (b *budget) resize(limit int64) bool {
	if b.limit.Swap(limit) == limit {
		return false
	}
	b.throttle.acceptExcess()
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

// evicted returns the bytes that were evicted so far.
func (b *budget) evicted() int64 {
	s := b.storage.Load()
	if s == nil {
		return 0
	}
	return (*s).Activity().EvictedBytes
}

// share returns a part of the limit, after setting two WAL segments aside. They appear at once and cannot be delayed: the
// one that the WAL receiver creates next, and the one that a checkpoint preallocates.
func (b *budget) share(percent int64) int64 { return b.shareOf(b.limit.Load(), percent) }

func (b *budget) shareOf(limit, percent int64) int64 {
	return (limit - min(2*b.segmentSize.Load(), limit/4)) / 100 * percent
}

func (b *budget) passed(o outcome) {
	switch o {
	case progressing:
		b.allowance.Store(0)
	case exhausted:
		b.allowGrowth()
	}
	b.last.Store(int32(o))
}

func (b *budget) allowGrowth() { b.allowance.Store(b.used() + b.share(growthPerPass)) }

func (b *budget) lift()                    { b.passed(lifted) }
func (b *budget) outcome() outcome         { return outcome(b.last.Load()) }
func (b *budget) above(percent int64) bool { return b.used() > b.share(percent) }

const (
	delayPoll = 10 * time.Millisecond
	// longestPageDelay bounds how long writes of pages are slowed down in vain.
	longestPageDelay = 15 * time.Second
	// checkpointDelay is the delay of replay at each segment while only a checkpoint can free space. That needs more WAL.
	checkpointDelay = 500 * time.Millisecond
	// longestReplayDelay bounds that delay otherwise, because replay has to finish before a promotion.
	longestReplayDelay = 10 * time.Second
)

// Open implements fusefs.Limiter. While the mount is full, replay waits before each segment. So may a disposable primary.
func (b *budget) Open(cancel <-chan struct{}, path string, pid uint32, writable bool) {
	if segment, isSegment := segmentNameOf(path); isSegment && writable && b.wal != nil {
		b.wal.admit(cancel, segment)
	}
	segment, moves := b.replay.opening(path, pid, writable)
	if !moves {
		return
	}
	b.delay(cancel, func(waited time.Duration) bool {
		longest := longestReplayDelay
		if b.outcome() == exhausted {
			longest = checkpointDelay
		}
		return waited < longest && b.above(fullAbove)
	})
	b.replay.reached(segment)
}

// Write implements fusefs.Limiter. WAL segments, relations and temporary files may have to wait. Other files are small, and a
// checkpoint needs them.
//
// If waiting can never help, all writes fail as on a full disk. That stops a standby, and keeps it from starting again,
// so that it does not answer with ever older rows. A primary's writes never fail here, and its WAL waits only in Open.
func (b *budget) Write(cancel <-chan struct{}, path string, bytes int) error {
	b.active.Store(true)
	if b.outcome() == progressing && b.above(evictAbove) {
		signal(b.pressure)
	}
	defer b.cache.giveWay()
	if b.primary.Load() {
		if isBulk(path) {
			b.throttle.admit(bytes)
		}
		return nil
	}
	if segment, ok := segmentNameOf(path); ok {
		b.admitWAL(cancel, segment)
	} else if isBulk(path) {
		b.admitPages(bytes)
	}
	if b.refuses() {
		return syscall.ENOSPC
	}
	return nil
}

func (b *budget) refuses() bool {
	return !b.primary.Load() && b.outcome() == stranded && b.above(fullAbove)
}

// admitWAL holds a standby's WAL receiver back between two segments. PostgreSQL cannot limit how far that runs ahead, so it
// would take the room that replay needs for pages. WAL that replay is waiting for is admitted, since old segments are
// removed only after a later checkpoint, unless the mount is full and waits for eviction.
func (b *budget) admitWAL(cancel <-chan struct{}, segment segmentName) {
	finished, moves := b.replay.writing(segment)
	if !moves {
		return
	}
	b.delay(cancel, func(time.Duration) bool {
		if b.primary.Load() { // it has just been promoted
			return false
		}
		if b.replay.before(finished) {
			return b.above(tightAbove)
		}
		return b.outcome() != exhausted && b.above(fullAbove)
	})
}

// admitPages paces writes while the mount is full. A little passes freely after each attempt that found nothing to evict,
// and whenever the delays have not helped, so that a shutdown or a promotion can finish.
func (b *budget) admitPages(bytes int) {
	if b.refuses() {
		return
	}
	ceiling := max(b.share(fullAbove), b.allowance.Load())
	if b.pacer.pace(bytes, ceiling) != helpful {
		b.allowGrowth()
	}
}

// Reserve implements fusefs.Reserver. It is what a full mount has left of its limit, or of a smaller disk. That covers the
// pages that may be written beside the temporary files, and two further WAL segments.
func (b *budget) Reserve(disk int64) int64 {
	if b.outcome() == lifted {
		return 0
	}
	size := min(b.limit.Load(), disk)
	return size - b.shareOf(size, fullAbove)
}

// isBulk reports whether a path is that of a relation or a temporary file, unlike pg_internal.init, which a login writes.
func isBulk(path string) bool {
	inDatabase := strings.HasPrefix(path, "base/") || strings.HasPrefix(path, "pg_tblspc/")
	return inDatabase && !strings.HasPrefix(filepath.Base(path), "pg_")
}

// delay waits for as long as a condition holds.
func (b *budget) delay(cancel <-chan struct{}, while func(waited time.Duration) bool) {
	for waited := time.Duration(0); b.outcome() != lifted && !b.refuses() && while(waited); waited += delayPoll {
		b.active.Store(true)
		select {
		case <-cancel:
			return
		case <-time.After(delayPoll):
		}
	}
}
