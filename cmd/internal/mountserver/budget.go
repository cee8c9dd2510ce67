package mountserver

import (
	"sync"
	"sync/atomic"
	"time"

	"everpage/wal/disk"
)

// The shares of a mount's limit, in percent. What lies above evictAbove absorbs the growth until the next checkpoint.
const (
	evictDownTo     = 45
	evictAbove      = 55
	overtakeAbove   = 65 // the base moves beyond the last checkpoint
	delayWALAbove   = 75
	delayPagesAbove = 85
	growthPerPass   = 1 // above that, while nothing can be evicted
	moveShare       = 5 // pages that one move of the base fetches
	cacheShare      = 20
	leastCacheShare = 3
	unreplayedShare = 8 // WAL that a standby has received, but not replayed
)

// outcome is how the evictor's last pass ended. It decides whether it helps to delay the server.
type outcome int32

const (
	progressing outcome = iota // eviction frees space
	exhausted                  // only the server's next checkpoint can
	stalled                    // the nodes are away or behind
	lifted                     // the limit no longer applies
)

// budget knows how much of its limit a mount uses, and slows down a server that writes faster than pages are evicted. It
// implements fusefs.Throttle.
type budget struct {
	limit    int64
	pressure chan struct{} // the server waits for a pass

	used        atomic.Int64  // as last measured, without the WAL
	written     atomic.Int64  // since then
	active      atomic.Bool   // the server has written since the evictor last looked
	last        atomic.Int32  // an outcome
	segmentSize atomic.Int64  // of the WAL; 0: not known yet
	startup     atomic.Uint32 // ID of a standby's startup process

	titleOf func(pid uint32) string
	wal     walGauge
}

func newBudget(limit int64, walDir string) *budget {
	return &budget{limit: limit, pressure: make(chan struct{}, 1), titleOf: processTitle, wal: walGauge{dir: walDir}}
}

// walGauge follows the size of the WAL, which is written beside the mount.
type walGauge struct {
	dir string

	mu    sync.Mutex
	bytes int64
	due   time.Time
}

// size returns a recent measurement, or with fresh a new one.
func (g *walGauge) size(fresh bool) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	if began := time.Now(); fresh || began.After(g.due) {
		g.bytes = disk.Used(g.dir)
		g.due = began.Add(min(pauseAfter(time.Since(began), 2*delayPoll), time.Second))
	}
	return g.bytes
}

// share returns a part of the limit, after setting two WAL segments aside. They appear at once and cannot be delayed: the
// one that was admitted last, and the one that a checkpoint preallocates.
func (b *budget) share(percent int64) int64 {
	return (b.limit - min(2*b.segmentSize.Load(), b.limit/4)) / 100 * percent
}

// measured records a measurement that began when so many bytes were written.
func (b *budget) measured(used, written int64) {
	b.used.Store(used - b.wal.size(true))
	b.written.Add(-written)
}

func (b *budget) passed(o outcome) { b.last.Store(int32(o)) }
func (b *budget) lift()            { b.passed(lifted) }
func (b *budget) outcome() outcome { return outcome(b.last.Load()) }

func (b *budget) above(percent int64) bool {
	return b.used.Load()+b.written.Load()+b.wal.size(false) > b.share(percent)
}

const (
	delayPoll = 20 * time.Millisecond
	// longestPageDelay bounds the delay of one write, because a process that waits for it cannot be killed.
	longestPageDelay = 15 * time.Second
	// checkpointDelay is the delay of each access to pg_wal while only a checkpoint can free space. That needs more WAL.
	checkpointDelay = 500 * time.Millisecond
	// longestReplayDelay bounds that of the startup process, which has to finish before a promotion.
	longestReplayDelay = 10 * time.Second
)

// Write implements fusefs.Throttle.
func (b *budget) Write(bytes int, bulk bool) {
	b.active.Store(true)
	b.delay(nil, func(waited time.Duration) bool {
		if !bulk || waited >= longestPageDelay || !b.pressed(delayPagesAbove) {
			return false
		}
		return b.outcome() != exhausted || b.written.Load() > b.share(growthPerPass)
	})
	b.written.Add(int64(bytes))
}

// OpenWAL implements fusefs.Throttle. PostgreSQL has no setting that keeps a standby from receiving WAL faster than it
// replays it. So the WAL receiver is held back between two segments while it is far ahead. Both it and the startup
// process also wait there while the mount is nearly full. Other processes never wait, least of all the checkpointer.
func (b *budget) OpenWAL(cancel <-chan struct{}, pid uint32) {
	if b.outcome() == lifted {
		return
	}
	b.active.Store(true)
	b.wal.size(b.above(evictAbove))
	full := func(waited time.Duration) bool {
		return b.pressed(delayWALAbove) && (b.outcome() != exhausted || waited < checkpointDelay)
	}
	switch title := b.titleOf(pid); {
	case startupTitle.MatchString(title):
		b.startup.Store(pid)
		b.delay(cancel, func(waited time.Duration) bool { return waited < longestReplayDelay && full(waited) })
	case receiverTitle.MatchString(title):
		b.delay(cancel, func(waited time.Duration) bool { return b.farAhead(title) || full(waited) })
	}
}

// pressed is above, but also asks the evictor for a pass.
func (b *budget) pressed(percent int64) bool {
	if !b.above(percent) {
		return false
	}
	signal(b.pressure)
	return true
}

// farAhead reports whether the WAL receiver with a title has enough WAL that is not replayed yet.
func (b *budget) farAhead(receiver string) bool {
	segmentSize := b.segmentSize.Load()
	ahead := unreplayed(receiver, b.titleOf(b.startup.Load()), segmentSize)
	return ahead > max(3*segmentSize, b.share(unreplayedShare))
}

// delay waits for as long as a condition holds.
func (b *budget) delay(cancel <-chan struct{}, while func(waited time.Duration) bool) {
	for waited := time.Duration(0); b.outcome() != lifted && while(waited); waited += delayPoll {
		select {
		case <-cancel:
			return
		case <-time.After(delayPoll):
		}
	}
}
