package overlay

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync/atomic"

	"everpage/wal/pg"
)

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

// Evict tries to free so many bytes, and returns how many it has freed. sizes are those at the base.
//
// It takes pages of main forks that the nodes have and that have not changed since the base. As in a clock sweep, a
// range that was used since the last visit is spared in the first round.
func (d *Dir) Evict(ctx context.Context, sizes Sizes, bytes int64) (freed int64, err error) {
	d.evicting.Lock()
	defer d.evicting.Unlock()
	if err := d.checkEvicting(); err != nil {
		return 0, err
	}
	used := map[segment]int64{}
	err = d.walk(func(name string, bytes int64) {
		if s, ok := d.rels.segmentOf(name); ok && bytes > 0 && sizes.of(s) > 0 {
			used[s] = bytes
		}
	})
	if err != nil {
		return 0, err
	}
	largestFirst := slices.SortedFunc(maps.Keys(used), func(a, b segment) int {
		return cmp.Or(cmp.Compare(used[b], used[a]), compareSegments(a, b))
	})
	sweep := sweep{wanted: bytes}
	for round := range 2 {
		sweep.spareRecent = round == 0
		for _, s := range largestFirst {
			err := d.withFile(s, func(f *File) error { return sweep.visit(ctx, f, s, sizes.of(s)) })
			if err != nil || sweep.freed >= bytes {
				return sweep.freed, err
			}
		}
	}
	return sweep.freed, nil
}

// sweep is the state of one call of Evict.
type sweep struct {
	wanted, freed int64
	spareRecent   bool
}

// visit evicts pages of a file, of which the nodes have so many blocks.
func (w *sweep) visit(ctx context.Context, f *File, s segment, blocks pg.BlockNumber) error {
	var batch []pg.BlockNumber
	for first := pg.BlockNumber(0); first < blocks && w.freed < w.wanted; first += rangePages {
		end := min(first+rangePages, blocks)
		if recent := f.recent.clear(first); !recent || !w.spareRecent {
			unchanged, err := f.unchangedSince(f.dir.Base().LSN, first, end)
			if err != nil {
				return err
			}
			batch = append(batch, unchanged...)
		}
		enough := w.freed+int64(len(batch))*pg.BlockSize >= w.wanted
		due := enough || end == blocks || len(batch) >= evictionBatch
		if !due || len(batch) == 0 {
			continue
		}
		evicted, err := f.evict(ctx, s, batch)
		if err != nil {
			return err
		}
		w.freed += int64(evicted) * pg.BlockSize
		batch = nil
	}
	return nil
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

// evict replaces local pages by their differences, and returns how many it has replaced. A page that is written or
// truncated meanwhile stays. Each step is durable before the next begins, so that a crash finds every page somewhere:
//
//  1. The map says that the pages are local. Their earlier differences are then obsolete.
//  2. The new differences are stored.
//  3. The map says that the pages are evicted.
//  4. Their space is deallocated.
func (f *File) evict(ctx context.Context, s segment, blocks []pg.BlockNumber) (int, error) {
	before, err := f.chooseVictims(s, blocks)
	if err != nil {
		return 0, err
	}
	defer f.spareVictims()
	if err := f.syncMap(); err != nil {
		return 0, err
	}
	if err := f.dir.recordMapped(f); err != nil {
		return 0, err
	}
	stored := f.dir.differencesOf(s)
	if err := stored.compact(before); err != nil {
		return 0, err
	}
	differences, err := f.compare(ctx, blocks)
	if err != nil || len(differences) == 0 || f.isGone() {
		return 0, err
	}
	if err := stored.add(differences); err != nil {
		return 0, err
	}
	evicted := f.markEvicted(differences)
	if err := f.syncMap(); err != nil {
		return 0, err
	}
	return len(evicted), f.deallocate(evicted)
}

// victims is a set of a file's blocks.
type victims [pg.SegmentBlocks]bool

// spare removes a range from the set, which may be nil.
func (v *victims) spare(first, end pg.BlockNumber) {
	if v != nil {
		clear(v[min(first, pg.SegmentBlocks):min(end, pg.SegmentBlocks)])
	}
}

// chooseVictims starts to watch local pages for writes, and makes the page map cover them. It returns a copy of the map.
//
// It waits for the fetches that are under way. One of them may have seen such a page while it was last remote, and would
// mistake what it has fetched for the current contents once the page is remote again.
func (f *File) chooseVictims(s segment, blocks []pg.BlockNumber) (*pageMap, error) {
	f.dir.fetching.Lock()
	defer f.dir.fetching.Unlock()
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.pages == nil {
		st, err := f.local.stat()
		if err != nil {
			return nil, err
		}
		f.seg = s
		f.pages = &pageMap{size: st.Size}
	}
	f.pages.coverFile()
	f.dirty = true
	f.victims = new(victims)
	for _, block := range blocks {
		if int64(block+1)*pg.BlockSize <= f.pages.size {
			f.victims[block] = true
		}
	}
	return f.pages.clone(), nil
}

func (f *File) spareVictims() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.victims = nil
}

// recordMapped makes it durable that a file which was entirely local has a page map now.
func (d *Dir) recordMapped(f *File) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if _, _, lives := d.lives(f.path); !lives && !f.gone {
		if err := d.ends.add(mapped, f.seg); err != nil {
			return err
		}
	}
	return d.ends.sync()
}

// compare returns the differences of those local pages that resemble the nodes'.
func (f *File) compare(ctx context.Context, blocks []pg.BlockNumber) (differences []difference, err error) {
	remote := make([]byte, min(len(blocks), rangePages)*pg.BlockSize)
	page := make([]byte, pg.BlockSize)
	for part := range slices.Chunk(blocks, rangePages) {
		if err := f.dir.readAtBase(ctx, f.seg, part, remote[:len(part)*pg.BlockSize], nil); err != nil {
			return nil, err
		}
		for i, block := range part {
			f.mu.RLock()
			err := f.readLocal(page, int64(block)*pg.BlockSize)
			f.mu.RUnlock()
			if err != nil {
				return nil, err
			}
			if diff, ok := differenceOf(block, page, pageAt(remote, i)); ok {
				differences = append(differences, diff)
			}
		}
	}
	return differences, nil
}

// markEvicted changes the state of the victims whose differences are stored, and returns them.
func (f *File) markEvicted(differences []difference) (evicted []pg.BlockNumber) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, diff := range differences {
		if f.victims[diff.block] && !f.gone {
			f.pages.state[diff.block] = pageEvicted
			evicted = append(evicted, diff.block)
		}
	}
	f.dirty = true
	return evicted
}

// deallocate frees the space of those blocks that are still evicted. It lets writes pass between the holes.
func (f *File) deallocate(blocks []pg.BlockNumber) (err error) {
	for len(blocks) > 0 && err == nil {
		blocks, err = f.punchNext(blocks)
	}
	return err
}

// punchNext punches one hole for the first of some ascending blocks, and returns those that remain. Each call costs the
// file system a transaction, so the hole extends over the remote pages in between, which take no space anyway.
func (f *File) punchNext(blocks []pg.BlockNumber) (rest []pg.BlockNumber, err error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	if f.gone { // its map was not saved, and a crash may bring the file back
		return nil, nil
	}
	first := blocks[0]
	end := first
	for end < first+rangePages && f.pages.isRemote(end) {
		end++
	}
	covered, _ := slices.BinarySearch(blocks, end)
	if covered == 0 {
		return blocks[1:], nil
	}
	n := blocks[covered-1] + 1 - first
	return blocks[covered:], f.local.punch(int64(first)*pg.BlockSize, int64(n)*pg.BlockSize)
}
