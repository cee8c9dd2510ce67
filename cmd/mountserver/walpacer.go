package mountserver

import (
	"sync"
	"time"
)

const (
	// walSlowestAt is the share of the limit from which on WAL is slowest. It lies below the share at which pages are
	// slowed down, because that prolongs the checkpoint which would free WAL.
	walSlowestAt = behindAbove
	// walPacedFor is the time for which the room up to there lasts at the highest speed that is admitted.
	walPacedFor = 3 * time.Second
	// These let commits and checkpoints go on, without which no space is freed. The excess may also last, as with an
	// abandoned slot.
	longestSegmentDelay = 2 * time.Second
	leastWALPerSecond   = 8 << 20
)

// walPacer limits how fast a primary begins WAL segments. The kernel buffers the pages of a disposable mount, so that
// their throttle reaches the writer late. Its WAL would meanwhile exceed the limit, or outrun the slots of the nodes.
type walPacer struct {
	budget *budget

	mu        sync.Mutex
	installed string    // the position of the last segment that got its name
	newest    string    // that of the last one that was begun
	beganAt   time.Time // of that
}

// admit is called whenever a segment is opened for writing.
func (p *walPacer) admit(cancel <-chan struct{}, segment segmentName) {
	previous, isNew := p.begin(segment)
	if !isNew {
		return
	}
	b := p.budget
	b.active.Store(true)
	b.delay(cancel, func(time.Duration) bool {
		isEarly := time.Since(previous) < segmentInterval(b.segmentSize.Load(), b.share(walSlowestAt)-b.used())
		if isEarly {
			signal(b.pressure)
		}
		return isEarly
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	p.beganAt = time.Now()
}

// begin reports whether a segment is opened by its first writer, and when the previous one was. That is its second open, since
// PostgreSQL syncs a new or recycled segment after the rename. A delay there would hold up the checkpoint, and ControlFileLock.
func (p *walPacer) begin(segment segmentName) (previous time.Time, isNew bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if segment.position > p.installed {
		p.installed = segment.position
		return time.Time{}, false
	}
	if segment.position <= p.newest {
		return time.Time{}, false
	}
	p.newest = segment.position
	return p.beganAt, true
}

// segmentInterval returns the least time between two segments while there is room for so many bytes.
func segmentInterval(segmentSize, room int64) time.Duration {
	perSecond := max(float64(room)/walPacedFor.Seconds(), leastWALPerSecond)
	return min(time.Duration(float64(segmentSize)/perSecond*float64(time.Second)), longestSegmentDelay)
}
