package mountserver

import (
	"sync"
	"sync/atomic"
	"time"

	"everpage/wal/pg"
)

const (
	// pacedShare is the share of the limit that slowed writes may take beyond their ceiling.
	pacedShare = 2
	// pacedFor is the time for which the rest of that share would last at a writer's current speed.
	pacedFor = 5 * time.Second
	// longestWriteDelay bounds the delay of one write. It is multiplied by the number of writes that are delayed at once, up
	// to mostWriters, so that together they are no faster than one.
	longestWriteDelay = 100 * time.Millisecond
	mostWriters       = 10
	// forgottenAfter is the time without a delayed write after which the earlier delays no longer count.
	forgottenAfter = 2 * mostWriters * longestWriteDelay
)

// pacer slows down the writes of pages above a ceiling. It cannot stop them: Linux holds a file's inode lock during a
// write, and PostgreSQL needs that lock to plan any query on the relation. So each write gets a short delay, which grows
// as pacedShare is used up. The server thus settles at the speed of eviction.
type pacer struct {
	budget  *budget
	writers atomic.Int64 // that are being delayed, each with a file of its own

	mu          sync.Mutex
	began       time.Time // of the current period of delays; zero: there is none
	latest      time.Time // of its last write
	evictedThen int64     // budget.evicted at its beginning
}

// verdict says whether delays are of use.
type verdict int

const (
	helpful verdict = iota
	outrun          // other files, such as WAL, have taken all that was evicted during longestPageDelay
	futile          // nothing was evicted during that time
)

// pace delays a write, if the mount is above a ceiling. Unless the result is helpful, the caller must raise that.
func (p *pacer) pace(bytes int, ceiling int64) verdict {
	b := p.budget
	excess := b.used() - ceiling
	if excess <= 0 || b.outcome() == lifted {
		p.endPeriod()
		return helpful
	}
	room := b.share(pacedShare) - excess
	signal(b.pressure)
	writers := p.writers.Add(1)
	defer p.writers.Add(-1)
	time.Sleep(writeDelay(bytes, room, writers))
	return p.judge(room)
}

// writeDelay returns the delay of a write while so many bytes of pacedShare are left. The parts of a split page
// are written under one lock, and so share its delay.
func writeDelay(bytes int, room, writers int64) time.Duration {
	longest := longestWriteDelay * time.Duration(min(writers, mostWriters))
	longest = longest * time.Duration(min(bytes, pg.BlockSize)) / pg.BlockSize
	if room <= int64(bytes) {
		return longest
	}
	return min(time.Duration(float64(pacedFor)*float64(bytes)/float64(room)), longest)
}

func (p *pacer) endPeriod() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.began = time.Time{}
}

// judge notes a delayed write, and ends a period that has lasted for longestPageDelay.
func (p *pacer) judge(room int64) verdict {
	p.mu.Lock()
	defer p.mu.Unlock()
	now, evicted := time.Now(), p.budget.evicted()
	if p.began.IsZero() || now.Sub(p.latest) > forgottenAfter {
		p.began, p.evictedThen = now, evicted
	}
	p.latest = now
	if now.Sub(p.began) < longestPageDelay {
		return helpful
	}
	p.began = time.Time{}
	switch {
	case evicted == p.evictedThen:
		return futile
	case room <= 0:
		return outrun
	}
	return helpful
}
