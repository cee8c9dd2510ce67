package overlay

import (
	"bytes"

	"everpage/wal/pg"
)

// The kernel writes a buffered page back in halves, which can arrive far apart and in any order. Until then, the overlay has
// a mix of two versions. Evicting its exact bytes is harmless, but no conclusion may be drawn from it.

// KernelCache is the cache in which the kernel buffers the writes to an overlay.
type KernelCache interface {
	// Peek copies a range of a file if all of it is cached, and reports whether it was. It waits for no I/O.
	Peek(f *File, dst []byte, offset int64) (bool, error)
}

// mayBePending reports whether the kernel may have a later version of one half of a local page. A half that it has not
// cached is not dirty; if that was written back after the page was read, the page is no longer a victim.
func (f *File) mayBePending(block pg.BlockNumber, page pg.Page, half int) bool {
	if f.dir.o.Cache == nil || !f.dir.Disposable() {
		return false
	}
	start, end := half*halfPage, (half+1)*halfPage
	cached := make([]byte, pg.BlockSize)
	isCached, err := f.dir.o.Cache.Peek(f, cached[start:end], int64(block)*pg.BlockSize+int64(start))
	if err != nil || !isCached {
		return err != nil
	}
	if page.Valid() { // an earlier eviction may have given up its free space
		copy(cached[page.Lower():page.Upper()], page[page.Lower():page.Upper()])
	}
	return !bytes.Equal(cached[start:end], page[start:end])
}

// hasCurrentHeader reports whether pd_lower and pd_upper of a local page are valid for both of its halves.
func (f *File) hasCurrentHeader(block pg.BlockNumber, page pg.Page) bool {
	return !f.mayBePending(block, page, 0)
}

// isWhole reports whether a local page is one that the server has written.
func (f *File) isWhole(block pg.BlockNumber, page pg.Page) bool {
	return f.hasCurrentHeader(block, page) && !f.mayBePending(block, page, 1)
}
