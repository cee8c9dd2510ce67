package overlay

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"

	"everpage/wal/pg"
)

// File is a regular file in an overlay. All opens of a file share one File.
type File struct {
	dir  *Dir
	refs int // by dir.mu

	syncing sync.Mutex
	failed  error    // why no sync can succeed any more
	durable *pageMap // as it is on disk; nil: it is not

	mu    sync.RWMutex
	path  string       // changes under dir.mu, too
	gone  bool         // it has no name any more
	users atomic.Int32 // for whom local stays open
	local file         // the overlay's file
	made  bool         // there is one
	seg   segment
	pages *pageMap // nil: all is local
	dirty bool     // pages are not as in durable

	goneAt  pg.LSN   // the base when it lost its name; Advance does not preserve its pages
	victims *victims // pages that are being evicted, and have not been written meanwhile
	recent  recentUse

	pristine atomic.Bool // it has the origin's contents, which no crash can lose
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

// Stat returns the file's attributes.
func (f *File) Stat() (syscall.Stat_t, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.stat()
}

func (f *File) stat() (st syscall.Stat_t, err error) {
	switch {
	case f.local != nil:
		st, err = f.local.stat()
	case f.made && !f.gone:
		st, err = f.dir.disk.lstat(f.dir.place(f.path))
	default:
		st = syscall.Stat_t{Mode: syscall.S_IFREG | 0o600, Nlink: 1, Uid: uint32(f.dir.o.UID), Gid: uint32(f.dir.o.GID), Blksize: pg.BlockSize}
	}
	if f.gone {
		st.Nlink = 0
	}
	if f.pages != nil {
		st.Size = f.pages.size
	}
	return st, err
}

// ReadAt implements io.ReaderAt. A short read occurs only at the end of the file, with io.EOF.
func (f *File) ReadAt(dst []byte, offset int64) (int, error) {
	if err := f.hold(); err != nil {
		return 0, err
	}
	defer f.let()
	f.recent.set(blockAt(offset))
	n, missing, err := f.readAvailable(dst, offset)
	if len(missing) == 0 {
		return n, err
	}
	// Local reads must not wait for this lock, since its holders may be waiting for the nodes.
	f.dir.fetching.RLock()
	defer f.dir.fetching.RUnlock()
	n, missing, err = f.readAvailable(dst, offset)
	for _, r := range missing {
		if err := f.readMissing(dst[:n], offset, r); err != nil {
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
	local := end - first
	for r := m.next(first, end); r.n > 0; r = m.next(r.end(), end) {
		missing = append(missing, r)
		local -= r.n
	}
	if local > 0 {
		if err := f.readLocal(dst, offset); err != nil {
			return 0, nil, err
		}
	}
	return len(dst), missing, eof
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

// readMissing reads a run into its part of dst, which is the file from offset on. What is written meanwhile wins. The
// caller cannot cancel it, because any signal to a server's process would do so.
func (f *File) readMissing(dst []byte, offset int64, r run) error {
	first, n := r.first, r.n
	from, to := int64(first)*pg.BlockSize-offset, int64(first+n)*pg.BlockSize-offset // in dst
	part := dst[max(from, 0):min(to, int64(len(dst)))]
	pages := part
	if len(part) < int(n)*pg.BlockSize {
		pages = make([]byte, int(n)*pg.BlockSize)
	}
	fetchErr := f.readRun(f.dir.ctx, r, pages, true)
	if len(pages) != len(part) {
		copy(part, pages[max(-from, 0):])
	}
	f.mu.RLock()
	defer f.mu.RUnlock()
	if fetchErr != nil && f.pages.next(first, first+n).n > 0 { // hydration may have completed, and released the pages
		return fetchErr
	}
	for b := first; b < first+n; b++ {
		if f.pages.isRemote(b) {
			continue
		}
		at := int64(b)*pg.BlockSize - offset
		if err := f.readLocal(dst[max(at, 0):min(at+pg.BlockSize, int64(len(dst)))], offset+max(at, 0)); err != nil {
			return err
		}
	}
	return nil
}

// WriteAt implements io.WriterAt. A partial write to a remote page fetches the page first.
func (f *File) WriteAt(p []byte, offset int64) (int, error) {
	f.pristine.Store(false)
	if err := f.hold(); err != nil {
		return 0, err
	}
	defer f.let()
	end := offset + int64(len(p))
	if err := f.grows(end); err != nil {
		return 0, err
	}
	f.recent.set(blockAt(offset))
	f.mu.RLock()
	if f.pages == nil {
		defer f.mu.RUnlock()
		return f.local.WriteAt(p, offset)
	}
	f.mu.RUnlock()
	if err := f.lockWithLocalEdges(offset, end); err != nil {
		return 0, err
	}
	defer f.mu.Unlock()
	if err := f.make(); err != nil {
		return 0, err
	}
	n, err := f.local.WriteAt(p, offset)
	f.wrote(offset, int64(n))
	return n, err
}

// lockWithLocalEdges acquires f.mu at a moment when no offset lies within a remote page. After an error it is not held.
func (f *File) lockWithLocalEdges(offsets ...int64) error {
	for {
		f.mu.Lock()
		i := slices.IndexFunc(offsets, func(offset int64) bool {
			return offset%pg.BlockSize != 0 && f.pages.isRemote(blockAt(offset))
		})
		if i < 0 {
			return nil
		}
		f.mu.Unlock()
		if err := f.fetch(f.dir.ctx, blockAt(offsets[i]), 1); err != nil {
			return err
		}
	}
}

// grows is called before a file may become longer. After a loss of power it may end within a page that is at the page
// servers. What is behind the end is zero from now on, so that page has to be local.
func (f *File) grows(size int64) error {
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
	return f.fetch(f.dir.ctx, last, 1)
}

// wrote notes that bytes are local. A page at the page servers counts as local when all of it is. f.mu is held.
func (f *File) wrote(offset, n int64) {
	m := f.pages
	if m == nil {
		return
	}
	f.victims.spare(blockAt(offset), pagesOf(offset+n))
	m.size = max(m.size, offset+n)
	for b := pagesOf(offset); int64(b+1)*pg.BlockSize <= offset+n && b < m.limit; b++ {
		m.state[b] = pageLocal
	}
	f.dirty = true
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

// fetchRun makes the first run of a range local.
func (f *File) fetchRun(ctx context.Context, first, end pg.BlockNumber) error {
	f.dir.fetching.RLock()
	defer f.dir.fetching.RUnlock()
	r := f.nextRun(first, end)
	if r.n == 0 {
		return nil
	}
	buffer := rangeBuffers.Get().(*[rangePages * pg.BlockSize]byte)
	pages := buffer[:int(r.n)*pg.BlockSize]
	if err := f.readRun(ctx, r, pages, false); err != nil {
		if f.nextRun(r.first, r.end()).n == 0 { // others have made them local
			return nil
		}
		return err
	}
	defer rangeBuffers.Put(buffer)
	return f.keep(r.first, pages)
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
		// Of a page within which the file ends, only what is before the end: the rest must not come back.
		offset := int64(b) * pg.BlockSize
		part := pages[int(b-first)*pg.BlockSize:]
		part = part[:min(int64(n)*pg.BlockSize, f.pages.size-offset)]
		if _, err := f.local.WriteAt(part, offset); err != nil {
			return err
		}
		for i := range n {
			f.pages.state[b+i] = pageLocal
		}
		f.dirty = true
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
		err = give(local, f.dir.o.UID, f.dir.o.GID)
	}
	if err == nil {
		err = local.Truncate(f.pages.size)
	}
	if err != nil {
		return errors.Join(err, local.Close())
	}
	f.local, f.made = local, true
	f.dir.opened.add(f)
	return nil
}

// Truncate sets the file's size. Truncated pages read as zeros if the file grows again.
func (f *File) Truncate(size int64) error {
	f.pristine.Store(false)
	return f.with(func() error {
		if err := f.grows(size); err != nil {
			return err
		}
		if size%pg.BlockSize != 0 {
			// A page that is cut must be known to be local before it is: no crash may join the rest of it to one of the page servers.
			if err := f.fetch(f.dir.ctx, blockAt(size), 1); err != nil {
				return err
			}
			if err := f.Sync(true); err != nil {
				return err
			}
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.pages == nil {
			return f.local.Truncate(size)
		}
		if err := f.make(); err != nil {
			return err
		}
		if err := f.local.Truncate(size); err != nil {
			return err
		}
		f.pages.truncate(size)
		f.victims.spare(blockAt(size), pg.SegmentBlocks)
		f.dirty = true
		return nil
	})
}

// Chmod sets the file's permissions.
func (f *File) Chmod(mode uint32) error {
	if st, err := f.Stat(); err != nil || uint32(st.Mode)&0o777 == mode&0o777 {
		return err
	}
	return f.change(func() error { return f.local.Chmod(fs.FileMode(mode & 0o777)) })
}

// Chown sets the file's owner; -1 leaves one as it is.
func (f *File) Chown(uid, gid int) error {
	if st, err := f.Stat(); err != nil || (uid < 0 || int(st.Uid) == uid) && (gid < 0 || int(st.Gid) == gid) {
		return err
	}
	return f.change(func() error { return f.local.Chown(uid, gid) })
}

// change changes attributes. Only a file of the overlay has its own.
func (f *File) change(fn func() error) error {
	f.pristine.Store(false)
	return f.with(func() error {
		f.mu.Lock()
		defer f.mu.Unlock()
		if err := f.make(); err != nil {
			return err
		}
		return fn()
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

// Allocate reserves space for a part of the file, and extends it unless keepSize is set.
func (f *File) Allocate(offset, n int64, keepSize bool) error {
	f.pristine.Store(false)
	return f.with(func() error { return f.allocate(offset, n, keepSize) })
}

func (f *File) allocate(offset, n int64, keepSize bool) error {
	if !keepSize {
		if err := f.grows(offset + n); err != nil {
			return err
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pages != nil {
		if err := f.make(); err != nil {
			return err
		}
	}
	if err := f.local.allocate(offset, n, keepSize); err != nil {
		return err
	}
	if f.pages != nil && !keepSize && offset+n > f.pages.size {
		f.pages.size = offset + n
		f.dirty = true
	}
	return nil
}
