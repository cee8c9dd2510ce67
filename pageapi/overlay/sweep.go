package overlay

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"everpage/wal/pg"
)

// This file chooses the pages to evict. It looks only at files that have local pages.

// evictionBatch is the number of pages that share the fsyncs of an eviction.
const evictionBatch = 4096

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
// parallel.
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
	err = w.round(ctx, files)
	return w.taken.Load() * pg.BlockSize, err
}

func (w *sweep) done() bool { return w.taken.Load() >= w.wanted }

func (w *sweep) round(ctx context.Context, files []segment) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(w.dir.workers)
	for _, s := range files {
		g.Go(func() error {
			if w.done() || ctx.Err() != nil {
				return ctx.Err()
			}
			return w.dir.withFile(s, func(f *File) error { return w.visit(ctx, f, s) })
		})
	}
	return g.Wait()
}

// visit evicts pages of a file in batches, until its hand has gone around once.
func (w *sweep) visit(ctx context.Context, f *File, s segment) error {
	blocks := w.sizes.of(s)
	var batch []pg.BlockNumber
	for passed := pg.BlockNumber(0); passed < blocks && !w.done(); passed += rangePages {
		if f.hand >= blocks {
			f.hand = 0
		}
		first := f.hand
		f.hand += rangePages
		unchanged, err := w.candidates(f, first, min(f.hand, blocks))
		if err != nil {
			w.taken.Add(int64(-len(batch)))
			return err
		}
		batch = append(batch, unchanged...)
		w.taken.Add(int64(len(unchanged)))
		if len(batch) < evictionBatch && !w.done() {
			continue
		}
		if err := w.evict(ctx, f, s, batch); err != nil {
			return err
		}
		batch = nil
	}
	return w.evict(ctx, f, s, batch)
}

func (w *sweep) evict(ctx context.Context, f *File, s segment, batch []pg.BlockNumber) error {
	if len(batch) == 0 {
		return nil
	}
	slices.Sort(batch)
	evicted, err := f.evict(ctx, s, batch)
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
		if err := f.readLocal(header, int64(block)*pg.BlockSize); err != nil {
			return nil, err
		}
		if header.LSN() <= lsn {
			blocks = append(blocks, block)
		}
	}
	return blocks, nil
}
