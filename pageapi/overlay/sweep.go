package overlay

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"everpage/wal/pg"
)

// This file chooses the pages to evict. It looks only at files that have local pages.

// evictionBatch is the number of pages that share the fsyncs of an eviction.
const evictionBatch = 4096

// batchSize is less than evictionBatch if the disk is so full that the differences of all workers' batches may not fit. Each
// page may rewrite those of its group.
func (d *Dir) batchSize() int {
	if d.reserve.target == 0 { // it changes only under d.evicting
		return evictionBatch
	}
	return int(min(max(d.reserve.room(forSweep)/int64(d.workers)/(2*maxDifference), 1), evictionBatch))
}

// evictableFile returns the segment of a file in a main fork, if the overlay evicts.
func (d *Dir) evictableFile(name string) (s segment, ok bool) {
	if !d.evicts() {
		return s, false
	}
	s, ok = d.rels.segmentOf(name)
	return s, ok && s.Fork == pg.MainFork
}

// noteResident records that a file may have local pages.
func (d *Dir) noteResident(name string) {
	if s, ok := d.evictableFile(name); ok {
		d.resident.add(s)
	}
}

// noteResident is called with f.mu held.
func (f *File) noteResident() { f.dir.noteResident(f.path) }

// residentFiles lists the files with local pages, those that take the most space first, and returns their space.
func (d *Dir) residentFiles() (files []segment, bytes int64, err error) {
	used := map[segment]int64{}
	for _, s := range d.resident.list() {
		st, err := d.disk.lstat(d.rels.path(s))
		if ignoreMissing(err) != nil {
			return nil, 0, err
		}
		if st.Blocks > 0 && st.Nlink == 1 {
			used[s] = st.Blocks
			bytes += st.Blocks * statBlock
		}
	}
	files = slices.SortedFunc(maps.Keys(used), func(a, b segment) int {
		return cmp.Or(cmp.Compare(used[b], used[a]), compareSegments(a, b))
	})
	return files, bytes, nil
}

// NewRelations lists the relations with local pages that the nodes do not have at the base, the largest first.
func (d *Dir) NewRelations(sizes Sizes) (list []pg.RelFileLocator, err error) {
	files, _, err := d.residentFiles()
	if err != nil {
		return nil, err
	}
	for _, s := range files {
		if _, known := sizes[s.RelFileLocator]; !known {
			list = append(list, s.RelFileLocator)
		}
	}
	return list, nil
}

// Evict tries to free so many bytes, and returns how many it has freed. sizes are those at the base.
//
// It takes pages of main forks that the nodes have and that have not changed since the base, from several files in
// parallel. A page that the nodes cannot read stays local: see [Dir.Unreadable].
func (d *Dir) Evict(ctx context.Context, sizes Sizes, bytes int64) (freed int64, err error) {
	w := &sweep{dir: d, sizes: sizes, wanted: int64(pagesOf(bytes))}
	return w.run(ctx)
}

// EvictCold is like Evict, but spares the pages that the server uses repeatedly. See [Dir.Cool].
func (d *Dir) EvictCold(ctx context.Context, sizes Sizes, bytes int64) (freed int64, err error) {
	w := &sweep{dir: d, sizes: sizes, wanted: int64(pagesOf(bytes)), spareHot: true}
	return w.run(ctx)
}

// sweep is the state of one call of Evict or EvictCold.
type sweep struct {
	dir      *Dir
	sizes    Sizes
	wanted   int64        // pages
	taken    atomic.Int64 // pages that are evicted, or are being evicted
	spareHot bool

	mu       sync.Mutex
	failures []error // of files
}

func (w *sweep) run(ctx context.Context) (freed int64, err error) {
	d := w.dir
	d.evicting.Lock()
	defer d.evicting.Unlock()
	if err := d.checkEvicting(); err != nil {
		return 0, err
	}
	files, _, err := d.residentFiles()
	if err != nil {
		return 0, err
	}
	files = slices.DeleteFunc(files, func(s segment) bool { return w.sizes.of(s) == 0 })
	d.unreadable.expire()
	quarters := int64(forSweep)
	if d.futileAt == d.Base().LSN {
		quarters = forFutileSweep
	}
	defer d.reserve.lend(quarters)()
	for len(files) > 0 && !w.isOver(ctx) {
		files = w.round(ctx, files)
	}
	if w.taken.Load() == 0 && w.failure(ctx) == nil {
		d.futileAt = d.Base().LSN
	}
	return w.taken.Load() * pg.BlockSize, w.failure(ctx)
}

func (w *sweep) done() bool { return w.taken.Load() >= w.wanted }

// isOver reports whether no further file should be visited. A file that fails stops no other, but if many do, then the
// cause is not in them.
func (w *sweep) isOver(ctx context.Context) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.done() || ctx.Err() != nil || len(w.failures) >= backgroundWorkers
}

// failure returns the first error, unless the other files have made up for it.
func (w *sweep) failure(ctx context.Context) error {
	if len(w.failures) == 0 || ctx.Err() != nil {
		return ctx.Err()
	}
	if !w.done() {
		return w.failures[0]
	}
	w.dir.o.Log.Warn("could not evict the pages of a file", "error", w.failures[0])
	return nil
}

// round visits files, and returns those that may have more pages. They are needed after all if the pages that seemed to
// suffice have stayed local.
func (w *sweep) round(ctx context.Context, files []segment) (unfinished []segment) {
	finished := map[segment]bool{}
	var g errgroup.Group
	g.SetLimit(w.dir.workers)
	for _, s := range files {
		g.Go(func() error {
			if w.isOver(ctx) {
				return nil
			}
			var hasMore bool
			err := w.dir.withFile(s, func(f *File) (err error) {
				hasMore, err = w.visit(ctx, f, s)
				return err
			})
			w.mu.Lock()
			defer w.mu.Unlock()
			finished[s] = !hasMore
			if err != nil {
				w.failures = append(w.failures, err)
			}
			return nil
		})
	}
	_ = g.Wait() // the errors are in w.failures
	return slices.DeleteFunc(files, func(s segment) bool { return finished[s] })
}

// visit evicts pages of a file in batches, until its hand has gone around once. It reports whether it has stopped before.
func (w *sweep) visit(ctx context.Context, f *File, s segment) (hasMore bool, err error) {
	blocks := w.sizes.of(s)
	skipped := w.dir.unreadable.of(s.RelFork)
	isSkipped := func(block pg.BlockNumber) bool {
		_, found := slices.BinarySearch(skipped, s.first()+block)
		return found
	}
	var batch []pg.BlockNumber
	batchSize := w.dir.batchSize()
	var passed pg.BlockNumber
	for ; passed < blocks && !w.done(); passed += rangePages {
		if f.hand >= blocks {
			f.hand = 0
		}
		first := f.hand
		f.hand += rangePages
		unchanged, err := w.candidates(f, first, min(f.hand, blocks))
		if err != nil {
			w.taken.Add(int64(-len(batch)))
			return false, err
		}
		unchanged = slices.DeleteFunc(unchanged, isSkipped)
		batch = append(batch, unchanged...)
		w.taken.Add(int64(len(unchanged)))
		if len(batch) < batchSize && !w.done() {
			continue
		}
		if err := w.evict(ctx, f, s, batch); err != nil {
			return false, err
		}
		batch = nil
		batchSize = w.dir.batchSize()
	}
	if err := w.evict(ctx, f, s, batch); err != nil {
		return false, err
	}
	return passed < blocks, nil
}

func (w *sweep) evict(ctx context.Context, f *File, s segment, batch []pg.BlockNumber) error {
	if len(batch) == 0 {
		return nil
	}
	slices.Sort(batch)
	evicted, err := f.evict(ctx, s, batch)
	if evicted > 0 {
		w.dir.reserve.refill()
	}
	w.taken.Add(int64(evicted - len(batch)))
	w.dir.counters.evicted.Add(int64(evicted) * pg.BlockSize)
	f.mu.RLock()
	defer f.mu.RUnlock()
	if m := f.pages; m != nil && !f.gone && m.remote() == pagesOf(m.size) {
		w.dir.resident.remove(s)
	}
	return err
}

// candidates lists the local pages of a range that are not spared, and whose LSN is not later than the base.
func (w *sweep) candidates(f *File, first, end pg.BlockNumber) (blocks []pg.BlockNumber, err error) {
	lsn := w.dir.Base().LSN
	f.mu.RLock()
	defer f.mu.RUnlock()
	st, err := f.stat()
	if err != nil {
		return nil, err
	}
	header := make(pg.Page, 8)
	for block := first; block < end && int64(block+1)*pg.BlockSize <= st.Size; block++ {
		if f.pages.isRemote(block) || (w.spareHot && f.uses.isHot(block)) {
			continue
		}
		isLater, isKnown := f.uses.isLaterThan(block, lsn)
		if !isKnown {
			if err := f.readLocal(header, int64(block)*pg.BlockSize); err != nil {
				return nil, err
			}
			isLater = header.LSN() > lsn
		}
		if !isLater {
			blocks = append(blocks, block)
		}
	}
	return blocks, nil
}
