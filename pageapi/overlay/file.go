package overlay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"sync/atomic"

	"everpage/wal/pg"
)

// File is a regular file in an overlay. All opens of a file share one File.
type File struct {
	dir   *Dir
	refs  int    // by dir.mu
	links *links // by dir.mu; nil if it has never had several names

	syncing sync.Mutex
	failed  error    // why no sync can succeed any more
	durable *pageMap // as it is on disk; nil: it is not

	mu         sync.RWMutex
	path       string       // changes under dir.mu, too
	inMainFork bool         // path is that of a relation's main fork
	gone       bool         // it has no name any more
	users      atomic.Int32 // for whom local stays open
	local      file         // the overlay's file
	made       bool         // there is one
	seg        segment
	pages      *pageMap // nil: all is local
	dirty      bool     // pages are not as in durable

	head *pageHead // see writePart; nil: none

	goneAt   pg.LSN   // the base when it lost its name; Advance does not preserve its pages
	victims  *victims // pages that are being evicted, and have not been written meanwhile
	uses     *pageUses
	arrivals arrivals
	hand     pg.BlockNumber // where the next eviction begins; by dir.evicting

	pristine  atomic.Bool           // it has the origin's contents, which no crash can lose
	preserved atomic.Pointer[times] // see preserveTimes
}

// Path returns a name of the file, or the last one that it had.
func (f *File) Path() string {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.path
}

// setPath classifies the name once, which would otherwise be a noticeable part of each read and write. f.mu is held,
// unless the File is new.
func (f *File) setPath(p string) {
	s, ok := f.dir.rels.segmentOf(p)
	f.path = p
	f.inMainFork = ok && s.Fork == pg.MainFork
}

// InMainFork reports whether the file belongs to the main fork of a permanent or unlogged relation.
func (f *File) InMainFork() bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.inMainFork
}

func (f *File) isGone() bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.gone
}

// nextRun is pageMap.next for a caller that does not hold f.mu.
func (f *File) nextRun(from, end pg.BlockNumber) run {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.pages.next(from, end)
}

// blockAt returns the block that contains an offset.
func blockAt(offset int64) pg.BlockNumber { return pg.BlockNumber(offset / pg.BlockSize) }

// ReadAt implements io.ReaderAt. A short read occurs only at the end of the file, with io.EOF.
func (f *File) ReadAt(dst []byte, offset int64) (int, error) {
	return f.ReadAtContext(f.dir.ctx, dst, offset)
}

// ReadAtContext is like ReadAt, but waits for the nodes only until ctx ends.
func (f *File) ReadAtContext(ctx context.Context, dst []byte, offset int64) (int, error) {
	if err := f.hold(); err != nil {
		return 0, err
	}
	defer f.let()
	request := readRequest{access: randomAccess}
	if len(dst) > maxRandomRead*pg.BlockSize {
		request.access = bulkAccess
	}
	if f.isEvictable() {
		defer f.dir.counters.countRead(&request)
		if request.access == randomAccess {
			f.noteRead(offset, len(dst))
		}
	}
	defer f.dir.fetches.begin().Done()
	n, missing, err := f.readAvailable(dst, offset)
	for _, r := range missing {
		if err := f.readMissing(ctx, dst[:n], offset, r, &request); err != nil {
			return 0, err
		}
	}
	return n, err
}

// readAvailable is ReadAt for the local pages. It returns the runs that remain to be read.
func (f *File) readAvailable(dst []byte, offset int64) (n int, missing []run, err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	m := f.pages
	if m == nil {
		n, err = f.local.ReadAt(dst, offset)
		return n, nil, err
	}
	if offset >= m.size {
		return 0, nil, io.EOF
	}
	var eof error
	if int64(len(dst)) > m.size-offset {
		dst, eof = dst[:m.size-offset], io.EOF
	}
	first, end := blockAt(offset), pagesOf(offset+int64(len(dst)))
	for r := m.next(first, end); r.n > 0; r = m.next(r.end(), end) {
		if err := f.readLocalBlocks(dst, offset, first, r.first); err != nil {
			return 0, nil, err
		}
		missing = append(missing, r)
		first = r.end()
	}
	if err := f.readLocalBlocks(dst, offset, first, end); err != nil {
		return 0, nil, err
	}
	return len(dst), missing, eof
}

// readLocalBlocks reads some blocks into their part of dst, which is the file from offset on. f.mu is held.
func (f *File) readLocalBlocks(dst []byte, offset int64, first, end pg.BlockNumber) error {
	from := max(int64(first)*pg.BlockSize-offset, 0)
	to := min(int64(end)*pg.BlockSize-offset, int64(len(dst)))
	if from >= to {
		return nil
	}
	return f.readLocal(dst[from:to], offset+from)
}

// readLocal reads what the overlay has, and zeros where it has nothing. f.mu is held.
func (f *File) readLocal(dst []byte, offset int64) error {
	n := 0
	if f.local != nil {
		var err error
		if n, err = f.local.ReadAt(dst, offset); err != nil && err != io.EOF {
			return err
		}
	}
	clear(dst[n:])
	return nil
}

// readMissing reads a run into its part of dst, which is the file from offset on. What is written meanwhile wins.
func (f *File) readMissing(ctx context.Context, dst []byte, offset int64, r run, request *readRequest) error {
	first, n := r.first, r.n
	from, to := int64(first)*pg.BlockSize-offset, int64(first+n)*pg.BlockSize-offset // in dst
	part := dst[max(from, 0):min(to, int64(len(dst)))]
	pages := part
	if len(part) < int(n)*pg.BlockSize {
		pages = make([]byte, int(n)*pg.BlockSize)
	}
	fetchErr := f.readRun(ctx, r, pages, request)
	if len(pages) != len(part) {
		copy(part, pages[max(-from, 0):])
	}
	f.mu.RLock()
	defer f.mu.RUnlock()
	if fetchErr != nil && f.pages.next(first, first+n).n > 0 { // hydration may have completed, and released the pages
		return fetchErr
	}
	f.head.cover(part, offset+max(from, 0))
	for b := first; b < first+n; b++ {
		if f.pages.isRemote(b) {
			continue
		}
		if err := f.readLocalBlocks(dst, offset, b, b+1); err != nil {
			return err
		}
	}
	return nil
}

// WriteAt implements io.WriterAt. Exactly the bytes that it counts are stored, also after an error. A partial write to a
// remote page fetches the page first, unless writePart takes it.
func (f *File) WriteAt(p []byte, offset int64) (int, error) {
	return f.WriteAtContext(f.dir.ctx, p, offset)
}

// WriteAtContext is like WriteAt, but waits for the nodes only until ctx ends.
func (f *File) WriteAtContext(ctx context.Context, p []byte, offset int64) (int, error) {
	if err := f.hold(); err != nil {
		return 0, err
	}
	defer f.let()
	end := offset + int64(len(p))
	if err := f.grows(ctx, end); err != nil {
		return 0, err
	}
	if f.isEvictable() {
		f.noteWrite(p, offset)
	}
	if f.dir.isBuffered() && f.InMainFork() {
		f.arrivals.add(blockAt(offset), pagesOf(end))
	}
	f.mu.RLock()
	if f.pages == nil {
		defer f.mu.RUnlock()
		f.modify()
		return f.local.WriteAt(p, offset)
	}
	f.mu.RUnlock()
	taken, err := f.writePart(p, offset)
	if err != nil {
		return 0, err
	}
	if taken {
		return len(p), nil
	}
	if err := f.lockWithLocalEdges(ctx, offset, end); err != nil {
		return 0, err
	}
	defer f.mu.Unlock()
	if err := f.make(); err != nil {
		return 0, err
	}
	f.modify()
	n, err := f.local.WriteAt(p, offset)
	return int(f.wrote(offset, int64(n))), err
}

// lockWithLocalEdges acquires f.mu at a moment when no offset lies within a remote page. After an error it is not held.
func (f *File) lockWithLocalEdges(ctx context.Context, offsets ...int64) error {
	for {
		f.mu.Lock()
		i := slices.IndexFunc(offsets, func(offset int64) bool {
			return offset%pg.BlockSize != 0 && f.pages.isRemote(blockAt(offset))
		})
		if i < 0 {
			return nil
		}
		f.mu.Unlock()
		if err := f.fetch(ctx, blockAt(offsets[i]), 1); err != nil {
			return err
		}
	}
}

// grows is called before a file may become longer. After a loss of power it may end within a page that is at the page
// servers. What is behind the end is zero from now on, so that page has to be local.
func (f *File) grows(ctx context.Context, size int64) error {
	f.mu.RLock()
	m := f.pages
	within := m != nil && size > m.size && m.size%pg.BlockSize != 0 && m.isRemote(blockAt(m.size))
	var last pg.BlockNumber
	if within {
		last = pg.BlockNumber(m.size / pg.BlockSize)
	}
	f.mu.RUnlock()
	if !within {
		return nil
	}
	return f.fetch(ctx, last, 1)
}

// wrote records a write in the page map, and returns how many of its bytes count. If the disk has filled up within a remote
// page, that page stays remote. f.mu is held.
func (f *File) wrote(offset, n int64) int64 {
	m := f.pages
	if m == nil || n == 0 {
		return n
	}
	end := offset + n
	if m.isRemote(blockAt(end)) {
		end -= end % pg.BlockSize
	}
	f.victims.spare(blockAt(offset), pagesOf(end))
	if end > m.size {
		m.size = end
		f.markDirty()
	}
	for block := pagesOf(offset); block < blockAt(end); block++ {
		if m.isRemote(block) {
			m.state[block] = pageLocal
			f.dir.cache.discard(f.seg, block, block+1)
			f.markDirty()
		}
	}
	f.dropObsoleteHead()
	return end - offset
}

// fetch makes pages local, but for those that are so already, or become so meanwhile.
func (f *File) fetch(ctx context.Context, first, n pg.BlockNumber) error {
	for r := f.nextRun(first, first+n); r.n > 0; r = f.nextRun(r.first, first+n) {
		if err := f.fetchRun(ctx, r.first, r.end()); err != nil {
			return err
		}
	}
	return nil
}

var rangeBuffers = sync.Pool{New: func() any { return new([rangePages * pg.BlockSize]byte) }}

// pageBuffer returns space for up to rangePages. It must not be recycled after a failed read, which may still write to it.
func pageBuffer(n int) (pages []byte, recycle func()) {
	if n <= maxRandomRead {
		return make([]byte, n*pg.BlockSize), func() {}
	}
	buffer := rangeBuffers.Get().(*[rangePages * pg.BlockSize]byte)
	return buffer[:n*pg.BlockSize], func() { rangeBuffers.Put(buffer) }
}

// fetchRun makes the first run of a range local.
func (f *File) fetchRun(ctx context.Context, first, end pg.BlockNumber) error {
	defer f.dir.fetches.begin().Done()
	r := f.nextRun(first, end)
	if r.n == 0 {
		return nil
	}
	pages, recycle := pageBuffer(int(r.n))
	if err := f.readRun(ctx, r, pages, &readRequest{access: fetchAccess}); err != nil {
		if f.nextRun(r.first, r.end()).n == 0 { // others have made them local
			return nil
		}
		return err
	}
	defer recycle()
	if err := f.keep(r.first, pages); err != nil {
		return err
	}
	f.startWriteback(r)
	return nil
}

// keep makes the pages local that still lie at the page servers only.
func (f *File) keep(first pg.BlockNumber, pages []byte) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	for at, end := first, first+pagesOf(int64(len(pages))); f.pages != nil; {
		r := f.pages.next(at, end)
		b, n := r.first, r.n
		if n == 0 {
			break
		}
		if err := f.make(); err != nil {
			return err
		}
		if err := f.preserveTimes(); err != nil {
			return err
		}
		f.noteResident()
		// Of a page within which the file ends, only what is before the end: the rest must not come back.
		offset := int64(b) * pg.BlockSize
		part := pages[int(b-first)*pg.BlockSize:]
		part = part[:min(int64(n)*pg.BlockSize, f.pages.size-offset)]
		if f.head != nil {
			part = slices.Clone(part)
			f.head.cover(part, offset)
		}
		if _, err := f.local.WriteAt(part, offset); err != nil {
			return err
		}
		for i := range n {
			f.pages.state[b+i] = pageLocal
		}
		f.dropObsoleteHead()
		f.markDirty()
		at = b + n
	}
	return nil
}

// make makes the overlay's file of one that was at the page servers only. f.mu is held, and the file is in use.
func (f *File) make() error {
	if f.made {
		return nil
	}
	name := f.path
	if f.gone { // it is for those alone that have it open
		name = fmt.Sprintf("%s/%p", metaDir, f)
	}
	local, err := f.dir.disk.open(name, os.O_RDWR|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	if f.gone {
		err = f.dir.disk.remove(name)
	} else {
		err = give(local, 0o600, f.dir.o.UID, f.dir.o.GID)
	}
	if err == nil {
		err = local.Truncate(f.pages.size)
	}
	if err != nil {
		return errors.Join(err, local.Close())
	}
	f.local, f.made = local, true
	f.preserved.Store(&f.dir.created)
	f.markDirty() // a file without a map on disk is ignored, with its attributes
	f.dir.opened.add(f)
	return nil
}

// Truncate sets the file's size. Truncated pages read as zeros if the file grows again.
func (f *File) Truncate(size int64) error { return f.TruncateContext(f.dir.ctx, size) }

// TruncateContext is like Truncate, but waits for the nodes only until ctx ends. Only a size within a page can need them.
func (f *File) TruncateContext(ctx context.Context, size int64) error {
	return f.with(func() error {
		if err := f.grows(ctx, size); err != nil {
			return err
		}
		if size%pg.BlockSize != 0 {
			// A page that is cut must be known to be local before it is: no crash may join the rest of it to one of the page servers.
			if err := f.fetch(ctx, blockAt(size), 1); err != nil {
				return err
			}
			if err := f.syncMap(); err != nil {
				return err
			}
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if err := f.make(); err != nil {
			return err
		}
		f.modify()
		if err := f.local.Truncate(size); err != nil || f.pages == nil {
			return err
		}
		f.pages.truncate(size)
		f.dropObsoleteHead()
		f.victims.spare(blockAt(size), pg.SegmentBlocks)
		f.markDirty()
		return nil
	})
}

// with runs fn while the file is open.
func (f *File) with(fn func() error) error {
	if err := f.hold(); err != nil {
		return err
	}
	defer f.let()
	return fn()
}

// AllocateContext reserves space for a part of the file, and extends it unless keepSize is set. It waits for the nodes only
// until ctx ends. Only a file that ends within a page can need them.
func (f *File) AllocateContext(ctx context.Context, offset, n int64, keepSize bool) error {
	return f.with(func() error { return f.allocate(ctx, offset, n, keepSize) })
}

func (f *File) allocate(ctx context.Context, offset, n int64, keepSize bool) error {
	if !keepSize {
		if err := f.grows(ctx, offset+n); err != nil {
			return err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.make(); err != nil {
		return err
	}
	f.modify()
	err := f.local.allocate(offset, n, keepSize)
	if f.pages == nil {
		return err
	}
	st, statErr := f.local.stat() // a failed allocation may have extended the file in part
	if statErr != nil {
		return errors.Join(err, statErr)
	}
	if st.Size > f.pages.size {
		f.pages.size = st.Size
		f.markDirty()
	}
	return err
}
