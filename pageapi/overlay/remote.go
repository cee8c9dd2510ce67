package overlay

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"runtime"
	"slices"
	"syscall"
	"time"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Remote reads the nodes' pages at any base.
type Remote interface {
	// ReadPages fills dst with blocks of a fork, as redo produced them. If accept is not nil, it must approve each page,
	// and other replicas are asked for one that it rejects. accept does not modify the page.
	ReadPages(ctx context.Context, at Base, fork pg.RelFork, blocks []pg.BlockNumber, dst []byte, accept func(page []byte) bool) error
}

// atOrigin reports whether remote pages in a state are read at the origin, and not at the base. Hint bits depend on the
// origin's commit log, so an overlay that has them needs its origin for all pages that were never written.
func (d *Dir) atOrigin(state byte) bool {
	return state == pageBase && (d.origin.Limit == 0 || d.origin.HintBits)
}

// readRequest is one read of a file, which may comprise several runs.
type readRequest struct {
	access access
	waited time.Duration // for the nodes
}

// readRun reads the contents of a run of remote pages. The caller is registered in d.fetches.
func (f *File) readRun(ctx context.Context, r run, dst []byte, request *readRequest) error {
	d := f.dir
	bounded := ctx
	if d.o.Wait > 0 {
		var cancel context.CancelFunc
		bounded, cancel = context.WithTimeout(ctx, d.o.Wait)
		defer cancel()
	}
	err := f.rebuildRun(bounded, r, dst, request)
	if err == nil || ctx.Err() != nil {
		return err
	}
	name := d.rels.path(f.seg)
	if !datadir.MetLoss(err) || request.access != fetchAccess { // hydration tries lost pages again and again, and reports them itself
		d.o.Log.Error("could not read page", "file", name, "block", f.seg.first()+r.first, "blocks", r.n, "lsn", d.Base().LSN, "error", err)
	}
	return &fs.PathError{Op: "read", Path: name, Err: fmt.Errorf("%w: %w", syscall.EIO, err)}
}

func (f *File) rebuildRun(ctx context.Context, r run, dst []byte, request *readRequest) error {
	d := f.dir
	if err := f.checkPreserved(r); err != nil {
		return err
	}
	if err := f.readCached(ctx, r, dst, request); err != nil {
		return err
	}
	if err := f.checkPreserved(r); err != nil || r.state != pageEvicted { // the base may have moved meanwhile
		return err
	}
	return d.applyDifferences(ctx, f.seg, r.first, dst)
}

// checkPreserved fails if a run belongs to an earlier base.
func (f *File) checkPreserved(r run) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.gone && f.goneAt != f.dir.readBase.Load().LSN && !f.dir.atOrigin(r.state) {
		return errors.New("the file was removed, and the base has moved since")
	}
	return nil
}

// readCached is readRemote through the cache.
func (f *File) readCached(ctx context.Context, r run, dst []byte, request *readRequest) error {
	cacheable := f.dir.cacheable(r.state)
	read := func(first pg.BlockNumber, dst []byte) error {
		began := time.Now()
		err := f.readRemote(ctx, r.state, first, dst)
		if err == nil {
			f.dir.readAheads.overdue.Store(false)
		}
		if err == nil && cacheable && request.access != fetchAccess {
			f.missed(ctx, first, pagesOf(int64(len(dst))))
		}
		request.waited += time.Since(began)
		return err
	}
	if !cacheable {
		return read(r.first, dst)
	}
	return f.dir.cache.readThrough(f.seg, r.first, dst, request.access, read)
}

// cacheable reports whether remote pages in a state pass through the cache, which has the pages of one position.
func (d *Dir) cacheable(state byte) bool { return d.atOrigin(state) == d.atOrigin(pageBase) }

// readRemote reads the nodes' pages at the position that belongs to a state.
func (f *File) readRemote(ctx context.Context, state byte, first pg.BlockNumber, dst []byte) error {
	d := f.dir
	d.remoteReads.Add(1)
	defer d.endRemoteRead()
	if d.atOrigin(state) {
		return datadir.ReadPages(ctx, d.pages, f.seg.RelFork, f.seg.first()+first, d.origin.LSN, d.origin.Checksums, dst)
	}
	blocks := make([]pg.BlockNumber, len(dst)/pg.BlockSize)
	for i := range blocks {
		blocks[i] = first + pg.BlockNumber(i)
	}
	return d.readAtBase(ctx, f.seg, blocks, dst, nil)
}

// endRemoteRead makes sure that the responses to other reads are noticed. The caller's thread may be the one that has
// polled the network, and in a mount it is about to block until the next FUSE request. Go would then take 10 ms or more
// to let another thread poll, but a yield wakes one at once.
func (d *Dir) endRemoteRead() {
	if d.remoteReads.Add(-1) > 0 {
		runtime.Gosched()
	}
}

// readAtBase reads the nodes' pages for blocks of a file.
func (d *Dir) readAtBase(ctx context.Context, s segment, blocks []pg.BlockNumber, dst []byte, accept func([]byte) bool) error {
	inFork := make([]pg.BlockNumber, len(blocks))
	for i, block := range blocks {
		inFork[i] = s.first() + block
	}
	base := *d.readBase.Load()
	if err := d.o.Remote.ReadPages(ctx, base, s.RelFork, inFork, dst, accept); err != nil {
		return err
	}
	for i, block := range inFork {
		page := pageAt(dst, i)
		if !page.IsNew() && page.LSN() > base.LSN {
			return fmt.Errorf("block %d has LSN %s, which is later than the requested LSN %s", block, page.LSN(), base.LSN)
		}
		d.setChecksum(page, block)
	}
	return nil
}

// setChecksum gives a page from the nodes its on-disk form.
func (d *Dir) setChecksum(page pg.Page, block pg.BlockNumber) {
	if d.origin.Checksums && !page.IsNew() {
		page.SetChecksum(block)
	}
}

// applyDifferences turns the nodes' pages into those that were evicted. If a result has the wrong hash, the page is
// requested from each replica, until one has the bytes against which the difference was taken.
func (d *Dir) applyDifferences(ctx context.Context, s segment, first pg.BlockNumber, pages []byte) error {
	differences, err := d.log.differences(s, first, len(pages)/pg.BlockSize)
	if err != nil {
		return err
	}
	for i, diff := range differences {
		page := pageAt(pages, i)
		if diff.apply(page) {
			continue
		}
		fits := func(candidate []byte) bool {
			candidate = slices.Clone(candidate)
			d.setChecksum(candidate, s.first()+diff.block)
			return diff.apply(candidate)
		}
		if err := d.readAtBase(ctx, s, []pg.BlockNumber{diff.block}, page, fits); err != nil {
			return fmt.Errorf("could not rebuild evicted block %d: %w", diff.block, err)
		}
		if !diff.apply(page) {
			return fmt.Errorf("could not rebuild evicted block %d: its hash does not match", diff.block)
		}
	}
	return nil
}

// pageAt returns one page of a buffer.
func pageAt(pages []byte, i int) pg.Page { return pages[i*pg.BlockSize : (i+1)*pg.BlockSize] }

// remoteFiles lists the files that may have remote pages.
func (d *Dir) remoteFiles() []segment {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.remoteFilesLocked()
}

func (d *Dir) remoteFilesLocked() (list []segment) {
	for _, rel := range d.rels.list {
		for s := (segment{rel.RelFork, 0}); ; s.number++ {
			if _, ok := segmentBlocks(rel.Blocks, s.number); !ok {
				break
			}
			if d.ends.of[s] == 0 {
				list = append(list, s)
			}
		}
	}
	listed := len(list)
	for s, kind := range d.ends.of {
		if kind == mapped {
			list = append(list, s)
		}
	}
	slices.SortFunc(list[listed:], compareSegments)
	return list
}

// withFile calls fn with an open relation file. A file that does not exist, or is removed meanwhile, is no error.
func (d *Dir) withFile(s segment, fn func(*File) error) error {
	f, err := d.lookupFile(s)
	if f == nil {
		return err
	}
	defer d.Release(f)
	err = f.with(func() error { return fn(f) })
	if f.isGone() {
		return nil
	}
	return err
}

// lookupFile returns the File of a segment, which the caller must release. It is nil if there is none.
func (d *Dir) lookupFile(s segment) (*File, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	name := d.rels.path(s)
	f, err := d.file(name)
	if _, _, lives := d.lives(name); !lives && errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return f, err
}

// RemoteBytes returns the size of the pages that only the nodes have, by tablespace.
func (d *Dir) RemoteBytes() (map[pg.Oid]int64, error) {
	remote := map[pg.Oid]int64{}
	for _, s := range d.remoteFiles() {
		blocks, err := d.remoteBlocks(s)
		if err != nil {
			return nil, err
		}
		remote[s.Spc] += int64(blocks) * pg.BlockSize
	}
	return remote, nil
}

func (d *Dir) remoteBlocks(s segment) (pg.BlockNumber, error) {
	name := d.rels.path(s)
	d.mu.Lock()
	loaded := d.files[name] != nil
	untouched := !loaded && !d.log.has(s) && d.ends.of[s] == 0
	remote, known := d.unloaded[s]
	d.mu.Unlock()
	if known && !loaded {
		return remote, nil
	}
	if untouched {
		blocks, _ := d.rels.blocks(s)
		return blocks, nil
	}
	f, err := d.lookupFile(s)
	if f == nil {
		return 0, err
	}
	defer d.Release(f)
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.pages.remote(), nil
}

// TotalBytes returns the size of the pages that were remote when the overlay was created.
func (d *Dir) TotalBytes() (total int64) {
	for _, rel := range d.rels.list {
		total += int64(rel.Blocks) * pg.BlockSize
	}
	return total
}
