package overlay

import (
	"context"
	"sync"
	"time"

	"everpage/wal/pg"
)

// rangePages is the size of the ranges in which pages are fetched in bulk: a mebibyte.
const rangePages = 128

const (
	// maxMissed bounds the number of ranges whose misses are counted.
	maxMissed = 16384
	// rangeAfter is the number of misses that have cost about a third of a range.
	rangeAfter = 4
	// maxRandomRead is the largest read, in pages, that is not taken for the kernel's read-ahead. That is in bulk already.
	maxRandomRead = 4
	// rangeTimeout bounds how long a read that has its own page waits for the rest of the range.
	rangeTimeout = time.Second
)

// pageRange is an aligned range of a file.
type pageRange struct {
	segment
	start pg.BlockNumber
}

// misses counts the reads that had to wait for the nodes, by range. A page costs about a tenth as much in bulk as alone,
// so the ranges in which a server keeps missing are worth fetching: into the cache, or first during hydration.
type misses struct {
	mu       sync.Mutex
	counts   map[pageRange]int
	fetching map[pageRange]bool
}

func newMisses() *misses {
	return &misses{counts: map[pageRange]int{}, fetching: map[pageRange]bool{}}
}

// add counts a miss, and returns the count of its range. That is 0 while the range is being fetched.
func (m *misses) add(s segment, block pg.BlockNumber) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := pageRange{s, block - block%rangePages}
	if m.fetching[r] {
		return 0
	}
	if len(m.counts) >= maxMissed {
		m.decay()
	}
	m.counts[r]++
	return m.counts[r]
}

// decay halves the counts, and forgets the ranges that were missed only once.
func (m *misses) decay() {
	for r, n := range m.counts {
		m.counts[r] = n / 2
		if n == 1 {
			delete(m.counts, r)
		}
	}
}

// take returns the range with the most misses. The caller must call done for it.
func (m *misses) take() (most pageRange, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	count := 0
	for r, n := range m.counts {
		if n > count {
			most, count = r, n
		}
	}
	if count == 0 {
		return most, false
	}
	delete(m.counts, most)
	m.fetching[most] = true
	return most, true
}

func (m *misses) done(r pageRange) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.fetching, r)
}

// missed counts a read that had to wait for the nodes. It is registered in d.fetches. The miss that makes the range
// worth its cost also reads it into the cache. Only that one does, so a range that cannot be read is not tried at each.
func (f *File) missed(ctx context.Context, first, n pg.BlockNumber) {
	d := f.dir
	switch {
	case d.hydrating.Load(): // fetchMissed takes it
		d.misses.add(f.seg, first)
	case n > maxRandomRead, d.cache.starting():
	case d.misses.add(f.seg, first) == rangeAfter && d.cache.hasSpare():
		f.cacheRange(ctx, first-first%rangePages)
	}
}

// cacheRange reads a range into the cache, from its first remote page to its last. It ignores errors, because nobody has
// asked for these pages.
func (f *File) cacheRange(ctx context.Context, start pg.BlockNumber) {
	var span run
	for r := f.nextRun(start, start+rangePages); r.n > 0; r = f.nextRun(r.end(), start+rangePages) {
		if !f.dir.cacheable(r.state) {
			continue
		}
		if span.n == 0 {
			span = r
		}
		span.n = r.end() - span.first
	}
	if span.n <= rangeAfter {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, rangeTimeout)
	defer cancel()
	pages, recycle := pageBuffer(int(span.n))
	if f.readRemote(ctx, span.state, span.first, pages) == nil {
		f.dir.cache.add(f.seg, span.first, pages, bulkAccess)
		recycle()
	}
}

// fetchMissed makes the ranges local in which the server has missed pages. It ignores errors, because hydration comes
// to every range in the end.
func (d *Dir) fetchMissed(ctx context.Context) {
	for ctx.Err() == nil {
		r, ok := d.misses.take()
		if !ok {
			return
		}
		_ = d.withFile(r.segment, func(f *File) error { return f.fetch(ctx, r.start, rangePages) })
		d.misses.done(r)
	}
}
