package overlay

import (
	"context"
	"slices"

	"everpage/wal/pg"
)

// evict replaces local pages by their differences, and returns how many it has replaced. A page that is written or
// truncated meanwhile stays. Each step is durable before the next begins, so that a crash finds every page somewhere:
//
//  1. The map says that the pages are local. Their earlier differences are then obsolete.
//  2. The new differences are stored. Behind them in the same log, the map says that the pages are evicted.
//  3. Their space is deallocated.
func (f *File) evict(ctx context.Context, s segment, blocks []pg.BlockNumber) (int, error) {
	before, err := f.chooseVictims(s, blocks)
	if err != nil {
		return 0, err
	}
	defer f.spareVictims()
	// A fetch may have seen a victim while it was last remote. It still needs the earlier difference, and would mistake
	// its result for the current contents once the page is remote again.
	f.dir.fetches.await()
	if err := f.syncMap(); err != nil {
		return 0, err
	}
	if err := f.dir.recordMapped(f); err != nil {
		return 0, err
	}
	differences, err := f.compare(ctx, blocks)
	if err != nil || len(differences) == 0 || f.isGone() {
		return 0, err
	}
	if err := f.dir.log.putDifferences(s, differences, before); err != nil {
		return 0, err
	}
	evicted := f.markEvicted(differences)
	if err := f.syncMap(); err != nil {
		return 0, err
	}
	if err := f.deallocate(evicted); err != nil {
		return len(evicted), err
	}
	return len(evicted), ignoreFull(f.dir.log.compact())
}

// victims is a set of a file's blocks.
type victims struct{ has []bool }

// spare removes a range from the set, which may be nil.
func (v *victims) spare(first, end pg.BlockNumber) {
	if v != nil {
		clear(v.has[min(int(first), len(v.has)):min(int(end), len(v.has))])
	}
}

// chooseVictims starts to watch local pages for writes, and makes the page map cover them. It returns a copy of the map.
func (f *File) chooseVictims(s segment, blocks []pg.BlockNumber) (*pageMap, error) {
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
	f.markDirty()
	f.victims = &victims{has: make([]bool, blocks[len(blocks)-1]+1)}
	for _, block := range blocks {
		if int64(block+1)*pg.BlockSize <= f.pages.size {
			f.victims.has[block] = true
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

// markEvicted changes the state of the victims whose differences are stored, and returns them.
func (f *File) markEvicted(differences []difference) (evicted []pg.BlockNumber) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, diff := range differences {
		if f.victims.has[diff.block] && !f.gone {
			f.pages.state[diff.block] = pageEvicted
			f.uses.forget(diff.block)
			evicted = append(evicted, diff.block)
		}
	}
	f.markDirty()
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
	if err := f.preserveTimes(); err != nil {
		return nil, err
	}
	n := blocks[covered-1] + 1 - first
	return blocks[covered:], f.local.punch(int64(first)*pg.BlockSize, int64(n)*pg.BlockSize)
}
