package overlay

import (
	"maps"
	"slices"
	"sync"

	"everpage/wal/pg"
)

// A page is used when it is written, or read at random. A scan that sets hint bits and a bulk load use each page once, and
// a page is hot from its second use on. The counts fall only when the hot pages do not fit, so neither displaces them.
const (
	hotUses = 2
	maxUses = 6
)

// pageUses has the usage counts of a file's pages.
type pageUses struct {
	mu     sync.Mutex // after File.mu
	counts []uint8
	newest pg.LSN                                // of the pages that were written
	stamps map[pg.BlockNumber]*[rangePages]stamp // by the first block of a range
}

// add counts a use. lsn is that of a page that is written, and else 0.
func (u *pageUses) add(block pg.BlockNumber, lsn pg.LSN) {
	if block >= pg.SegmentBlocks {
		return
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if lacking := int(block) + 1 - len(u.counts); lacking > 0 {
		u.counts = append(u.counts, make([]uint8, lacking)...)
	}
	u.counts[block] = min(u.counts[block]+1, maxUses)
	if lsn != 0 {
		u.noteLSN(block, lsn)
	}
}

func (u *pageUses) isHot(block pg.BlockNumber) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return int(block) < len(u.counts) && u.counts[block] >= hotUses
}

func (u *pageUses) forget(block pg.BlockNumber) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if int(block) < len(u.counts) {
		u.counts[block] = 0
	}
	u.dropStamp(block)
}

// age lowers each count by one.
func (u *pageUses) age() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for i, count := range u.counts {
		u.counts[i] = max(count, 1) - 1
	}
}

func (u *pageUses) newestLSN() pg.LSN {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.newest
}

// isEvictable reports whether the file is in a main fork, and the overlay evicts.
func (f *File) isEvictable() bool {
	if !f.dir.evicts() {
		return false
	}
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.inMainFork
}

// noteRead counts the pages of a read as used.
func (f *File) noteRead(offset int64, bytes int) {
	for block := blockAt(offset); block < pagesOf(offset+int64(bytes)); block++ {
		f.uses.add(block, 0)
	}
}

// noteWrite counts the pages whose headers are written, except those that only extend the file.
func (f *File) noteWrite(p []byte, offset int64) {
	for block := pagesOf(offset); ; block++ {
		start := int64(block)*pg.BlockSize - offset
		if start+pg.PageHeaderSize > int64(len(p)) {
			return
		}
		if page := pg.Page(p[start:]); !page.IsNew() {
			f.uses.add(block, page.LSN())
		}
	}
}

// hotBytes returns the size of the file's hot local pages.
func (f *File) hotBytes() (bytes int64) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	f.uses.mu.Lock()
	defer f.uses.mu.Unlock()
	for block, count := range f.uses.counts {
		if count >= hotUses && !f.pages.isRemote(pg.BlockNumber(block)) {
			bytes += pg.BlockSize
		}
	}
	return bytes
}

func (d *Dir) loadedFiles() []*File {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.Collect(maps.Values(d.files))
}

// Cool lowers the usage counts until so many bytes of the local pages are cold, or all of them.
func (d *Dir) Cool(bytes int64) error {
	_, local, err := d.residentFiles()
	if err != nil {
		return err
	}
	files := d.loadedFiles()
	for range maxUses {
		var hot int64
		for _, f := range files {
			hot += f.hotBytes()
		}
		if hot == 0 || local-hot >= bytes {
			break
		}
		for _, f := range files {
			f.uses.age()
		}
	}
	return nil
}

// NewestPage returns the highest LSN of the pages that were lately written to WAL-logged relations, or else the base.
func (d *Dir) NewestPage() pg.LSN {
	newest := d.Base().LSN
	for _, f := range d.loadedFiles() {
		lsn := f.uses.newestLSN()
		if lsn <= newest {
			continue
		}
		if s, ok := d.evictableFile(f.Path()); ok && !d.hasInitFork(s) { // an unlogged GiST index has fake LSNs
			newest = lsn
		}
	}
	return newest
}

// hasInitFork reports whether a file belongs to an unlogged relation.
func (d *Dir) hasInitFork(s segment) bool {
	s.Fork, s.number = pg.InitFork, 0
	f, _ := d.lookupFile(s) // after an error, the relation counts as logged
	if f != nil {
		d.Release(f)
	}
	return f != nil
}
