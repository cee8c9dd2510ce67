package overlay

import (
	"bytes"
	"sync"

	"everpage/wal/pg"
)

// The kernel writes a buffered page back in halves, which can arrive far apart and in any order. Until then, the overlay has
// a mix of two versions. Evicting its exact bytes is harmless, but no conclusion may be drawn from it.

// KernelCache is the cache in which the kernel buffers the writes to an overlay.
type KernelCache interface {
	// Peek copies a range of a file if all of it is cached, and reports whether it was. It waits for no I/O.
	Peek(f *File, dst []byte, offset int64) (bool, error)
}

// arrivals is the set of a file's pages that were written since its last fsync. Only those can be a mix.
type arrivals struct {
	mu     sync.Mutex
	ranges map[pg.BlockNumber]pageBits // by their first block
}

func (a *arrivals) add(first, end pg.BlockNumber) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.ranges == nil {
		a.ranges = map[pg.BlockNumber]pageBits{}
	}
	for block := first; block < end; block++ {
		start := block - block%rangePages
		bits := a.ranges[start]
		bits[block%rangePages/64] |= 1 << (block % 64)
		a.ranges[start] = bits
	}
}

func (a *arrivals) has(block pg.BlockNumber) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.ranges[block-block%rangePages][block%rangePages/64]&(1<<(block%64)) != 0
}

// BuffersFlushed is called at the kernel's request for an fsync, before which that has sent all buffered writes to the file.
func (f *File) BuffersFlushed() {
	f.arrivals.mu.Lock()
	defer f.arrivals.mu.Unlock()
	f.arrivals.ranges = nil
}

// isBuffered reports whether the kernel buffers the overlay's writes.
func (d *Dir) isBuffered() bool { return d.o.Cache != nil && !d.Mode().Syncs() }

// isSettled reports whether one half of a local page belongs to the same version as all else that has arrived of the page. If that
// is written after the page was read, it is no longer a victim.
func (f *File) isSettled(block pg.BlockNumber, page pg.Page, half int) bool {
	if !f.arrivals.has(block) {
		return true
	}
	start, end := half*halfPage, (half+1)*halfPage
	cached := make([]byte, pg.BlockSize)
	isCached, err := f.dir.o.Cache.Peek(f, cached[start:end], int64(block)*pg.BlockSize+int64(start))
	if err != nil || !isCached { // before Linux 6.16, the kernel may drop a page whose write is still on its way
		return false
	}
	if page.Valid() { // an earlier eviction may have given up its free space
		copy(cached[page.Lower():page.Upper()], page[page.Lower():page.Upper()])
	}
	return bytes.Equal(cached[start:end], page[start:end])
}

// freeSpaceEnd returns the offset up to which the free space of a local page may be given up. A later header replaces the first
// half, but the second may already have tuples that the present one takes for free space. A valid checksum does not rule that out,
// since they may equal the bytes that were there before.
func (f *File) freeSpaceEnd(block pg.BlockNumber, page pg.Page) int {
	if f.isSettled(block, page, 0) {
		return int(page.Upper())
	}
	return min(int(page.Upper()), halfPage)
}

// isWhole reports whether a local page is one that the server has written.
func (f *File) isWhole(block pg.BlockNumber, page pg.Page) bool {
	return f.isSettled(block, page, 0) && f.isSettled(block, page, 1)
}
