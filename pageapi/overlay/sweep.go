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

// recentUse has a bit for each range of a file, which is set when the range is read or written.
type recentUse [pg.SegmentBlocks / rangePages / 64]atomic.Uint64

func (u *recentUse) set(block pg.BlockNumber) {
	if block < pg.SegmentBlocks {
		n := block / rangePages
		u[n/64].Or(1 << (n % 64))
	}
}

// clear resets the bit of a block's range, and returns its previous value.
func (u *recentUse) clear(block pg.BlockNumber) bool {
	n := block / rangePages
	bit := uint64(1) << (n % 64)
	return u[n/64].And(^bit)&bit != 0
}

// noteResident records that a file may have local pages.
func (d *Dir) noteResident(name string) {
	if !d.evicts() {
		return
	}
	if s, ok := d.rels.segmentOf(name); ok && s.Fork == pg.MainFork {
		d.resident.add(s)
	}
}

// noteResident is called with f.mu held.
func (f *File) noteResident() { f.dir.noteResident(f.path) }

// residentFiles lists the files with local pages, those that take the most space first.
func (d *Dir) residentFiles() ([]segment, error) {
	used := map[segment]int64{}
	for _, s := range d.resident.list() {
		st, err := d.disk.lstat(d.rels.path(s))
		if ignoreMissing(err) != nil {
			return nil, err
		}
		if st.Blocks > 0 && st.Nlink == 1 {
			used[s] = st.Blocks
		}
	}
	return slices.SortedFunc(maps.Keys(used), func(a, b segment) int {
		return cmp.Or(cmp.Compare(used[b], used[a]), compareSegments(a, b))
	}), nil
}

// NewRelations lists the relations with local pages that the nodes do not have at the base, the largest first.
func (d *Dir) NewRelations(sizes Sizes) (list []pg.RelFileLocator, err error) {
	files, err := d.residentFiles()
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
// parallel. As in a clock sweep, a range that was used since the last visit is spared in the first round.
func (d *Dir) Evict(ctx context.Context, sizes Sizes, bytes int64) (freed int64, err error) {
	d.evicting.Lock()
	defer d.evicting.Unlock()
	if err := d.checkEvicting(); err != nil {
		return 0, err
	}
	files, err := d.residentFiles()
	if err != nil {
		return 0, err
	}
	files = slices.DeleteFunc(files, func(s segment) bool { return sizes.of(s) == 0 })
	w := &sweep{dir: d, sizes: sizes, wanted: int64(pagesOf(bytes))}
	for _, w.spareRecent = range []bool{true, false} {
		if err = w.round(ctx, files); err != nil {
			break
		}
	}
	return w.taken.Load() * pg.BlockSize, err
}

// sweep is the state of one call of Evict.
type sweep struct {
	dir         *Dir
	sizes       Sizes
	wanted      int64        // pages
	taken       atomic.Int64 // pages that are evicted, or are being evicted
	spareRecent bool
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
		if recent := f.recent.clear(first); recent && w.spareRecent {
			continue
		}
		unchanged, err := f.unchangedSince(w.dir.Base().LSN, first, min(f.hand, blocks))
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
	f.mu.RLock()
	defer f.mu.RUnlock()
	if m := f.pages; m != nil && !f.gone && m.remote() == pagesOf(m.size) {
		w.dir.resident.remove(s)
	}
	return err
}

// unchangedSince lists the local pages of a range whose LSN is not later than the given one.
func (f *File) unchangedSince(lsn pg.LSN, first, end pg.BlockNumber) (blocks []pg.BlockNumber, err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	st, err := f.stat()
	if err != nil {
		return nil, err
	}
	header := make(pg.Page, 8)
	for block := first; block < end && int64(block+1)*pg.BlockSize <= st.Size; block++ {
		if f.pages.isRemote(block) {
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
