package overlay

import (
	"context"
	"sync"

	"everpage/wal/pg"
)

// rangePages is the size of the ranges in which pages are fetched in bulk: a mebibyte.
const rangePages = 128

// maxMissed bounds the number of ranges whose misses are counted.
const maxMissed = 4096

// pageRange is an aligned range of a file.
type pageRange struct {
	segment
	start pg.BlockNumber
}

// misses counts the reads that had to wait for the nodes, by range. A page costs about a tenth as much in bulk as alone,
// so the ranges in which a server keeps missing are worth fetching first.
type misses struct {
	mu       sync.Mutex
	counts   map[pageRange]int
	fetching map[pageRange]bool
}

func newMisses() *misses {
	return &misses{counts: map[pageRange]int{}, fetching: map[pageRange]bool{}}
}

func (m *misses) add(s segment, block pg.BlockNumber) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := pageRange{s, block - block%rangePages}
	if m.fetching[r] {
		return
	}
	if len(m.counts) >= maxMissed {
		m.decay()
	}
	m.counts[r]++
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
