package overlay

import (
	"bytes"
	"slices"

	"everpage/wal/pg"
)

// The kernel writes a buffered page back in halves, which can arrive far apart and in any order. Until then, the overlay has
// a mix of two versions. Evicting its exact bytes is harmless, but no conclusion may be drawn from it.

// KernelCache is the cache in which the kernel buffers the writes to an overlay.
type KernelCache interface {
	// Peek copies a range of a file if all of it is cached, and reports whether it was. It waits for no I/O.
	Peek(f *File, dst []byte, offset int64) (bool, error)
	// DropsEarly reports whether the kernel may drop a page whose write is still on its way.
	DropsEarly() bool
}

// currency says whether one half of a local page is the last that the server has written.
type currency int

const (
	current currency = iota
	outdated
	unknown // a kernel that drops pages early has not cached it
)

func (f *File) currencyOf(block pg.BlockNumber, page pg.Page, half int) currency {
	if f.dir.o.Cache == nil || !f.dir.Disposable() {
		return current
	}
	start, end := half*halfPage, (half+1)*halfPage
	cached := make([]byte, pg.BlockSize)
	isCached, err := f.dir.o.Cache.Peek(f, cached[start:end], int64(block)*pg.BlockSize+int64(start))
	if err != nil {
		return outdated
	}
	if !isCached && f.dir.o.Cache.DropsEarly() {
		return unknown
	}
	if !isCached { // if it was written back after the page was read, that is no longer a victim
		return current
	}
	if page.Valid() { // an earlier eviction may have given up its free space
		copy(cached[page.Lower():page.Upper()], page[page.Lower():page.Upper()])
	}
	if !bytes.Equal(cached[start:end], page[start:end]) {
		return outdated
	}
	return current
}

// freeSpaceEnd returns the offset up to which the free space of a local page may be given up. A later header replaces the first
// half, but the second may already have tuples that the present one takes for free space.
func (f *File) freeSpaceEnd(block pg.BlockNumber, page pg.Page) int {
	header := f.currencyOf(block, page, 0)
	if header == current || (header == unknown && f.hasValidChecksum(block, page)) {
		return int(page.Upper())
	}
	return min(int(page.Upper()), halfPage)
}

func (f *File) hasValidChecksum(block pg.BlockNumber, page pg.Page) bool {
	return page.StoredChecksum() == pg.Checksum(page, f.seg.first()+block)
}

// isWhole reports whether a local page is one that the server has written. If the kernel's cache cannot tell, a valid checksum
// does, or a checkpoint, which waits for all writes.
func (c *comparison) isWhole(block pg.BlockNumber, page pg.Page) bool {
	f := c.file
	halves := []currency{f.currencyOf(block, page, 0), f.currencyOf(block, page, 1)}
	key := pg.PageKey{RelFork: f.seg.RelFork, Block: f.seg.first() + block}
	switch {
	case slices.Contains(halves, outdated):
		return false
	case !slices.Contains(halves, unknown), f.hasValidChecksum(block, page):
		return true
	}
	return f.dir.mismatches.outlastsCheckpoint(key, page, c.base, c.server.redo)
}
