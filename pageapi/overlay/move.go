package overlay

import (
	"context"
	"iter"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi/datadir"
	"everpage/wal/pg"
)

// Move describes a later base in the same history.
type Move struct {
	To    Base
	Sizes Sizes // at To
	// Changed lists, in ascending order, at least those blocks of main forks that differ between the two bases.
	Changed map[pg.RelFileLocator][]pg.BlockNumber
}

// changedIn returns those changed blocks of a fork that a file has at the new base.
func (m *Move) changedIn(s segment) []pg.BlockNumber {
	changed := m.Changed[s.RelFileLocator]
	start, _ := slices.BinarySearch(changed, s.first())
	end, _ := slices.BinarySearch(changed, s.first()+m.Sizes.of(s))
	return changed[start:end]
}

// invalid yields the ranges of a file that may read differently at the new base: the changed blocks, and all beyond the new
// size. Changes are not known for other forks than the main one, so those are invalid as a whole.
func (m *Move) invalid(s segment) iter.Seq2[pg.BlockNumber, pg.BlockNumber] {
	return func(yield func(first, end pg.BlockNumber) bool) {
		for first, n := range runs(m.changedIn(s)) {
			first -= s.first()
			if !yield(first, first+n) {
				return
			}
		}
		yield(m.Sizes.of(s), pg.SegmentBlocks)
	}
}

// Advance moves the base. Remote pages that would read differently there become local first, so the contents of the
// files are preserved for any new base. Few pages need that if it is the redo pointer of the server's last checkpoint,
// because the server has written all that changed before. A page that the nodes have lost stays unreadable.
//
// The nodes must retain both bases until Advance succeeds. No read uses the old one after that.
func (d *Dir) Advance(ctx context.Context, m Move) error {
	d.evicting.Lock()
	defer d.evicting.Unlock()
	if err := d.checkEvicting(); err != nil {
		return err
	}
	defer d.reserve.lend(forMove)()
	var g errgroup.Group
	g.SetLimit(d.workers)
	for _, s := range d.affectedFiles(&m) {
		g.Go(func() error {
			return d.withFile(s, func(f *File) error { return f.prepareMove(ctx, s, &m) })
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	d.mu.Lock()
	err := d.settle() // a file that was removed has not been prepared
	d.mu.Unlock()
	if err != nil {
		return err
	}
	if err := d.storeBase(m.To); err != nil {
		return err
	}
	d.fetches.await() // the later ones ask only for pages that are the same at both bases
	d.readBase.Store(&m.To)
	d.fetches.await() // nothing from the old base enters the cache any more
	if !d.origin.HintBits {
		d.cache.invalidate(&m)
	}
	d.base.Store(&m.To)
	d.sizes = m.Sizes
	return nil
}

// affectedFiles lists the files in which a move may invalidate remote pages: those that have changed or shrunk. It opens
// none. d.evicting is held.
func (d *Dir) affectedFiles(m *Move) []segment {
	d.mu.Lock()
	defer d.mu.Unlock()
	return slices.DeleteFunc(d.remoteFilesLocked(), func(s segment) bool {
		end := d.endAtBase(s)
		changed := len(m.changedIn(s)) > 0
		return end == 0 || (!changed && end <= m.Sizes.of(s))
	})
}

// endAtBase returns a block from which on no page of a file is read at the base, even after a crash. d.evicting and d.mu are
// held.
func (d *Dir) endAtBase(s segment) pg.BlockNumber {
	switch {
	case d.sizes != nil: // the last move has fetched what lay beyond, and eviction leaves that alone
		return d.sizes.of(s)
	case d.log.has(s) || d.ends.of[s] == mapped: // only its map would tell
		return pg.SegmentBlocks
	case d.atOrigin(pageBase):
		return 0
	}
	blocks, _ := d.rels.blocks(s)
	return blocks
}

// invalidRuns lists the remote pages of a file that a move must make local.
func (f *File) invalidRuns(s segment, m *Move) (list []run) {
	for first, end := range m.invalid(s) {
		for r := f.nextRun(first, end); r.n > 0; r = f.nextRun(r.end(), end) {
			if !f.dir.atOrigin(r.state) {
				list = append(list, r)
			}
		}
	}
	return list
}

// prepareMove leaves only those pages remote that are valid at the new base, also after a crash.
func (f *File) prepareMove(ctx context.Context, s segment, m *Move) error {
	var lost datadir.Losses
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(f.dir.workers)
	for _, r := range f.invalidRuns(s, m) {
		g.Go(func() error {
			fetch := func(first, n pg.BlockNumber) error { return f.preserve(ctx, first, first+n) }
			return datadir.ReadAround(r.first, r.n, fetch, func(block pg.BlockNumber, cause error) { lost.Add(s.RelFork, block, cause) })
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	if err := f.markLost(lost.Blocks(s.RelFork)); err != nil {
		return err
	}
	return f.syncMap()
}

// preserve is like fetch for one run, but may use the reserve.
func (f *File) preserve(ctx context.Context, first, end pg.BlockNumber) error {
	defer f.dir.fetches.begin().Done()
	for r := f.nextRun(first, end); r.n > 0; r = f.nextRun(r.end(), end) {
		if r.state == pageEvicted { // the nodes may no longer have the block of a page that is marked as lost
			if _, err := f.dir.log.differences(f.seg, r.first, int(r.n)); datadir.MetLoss(err) {
				return err
			}
		}
		pages, recycle := pageBuffer(int(r.n))
		if err := f.readRun(ctx, r, pages, &readRequest{access: fetchAccess}); err != nil {
			return err
		}
		err := f.dir.reserve.provide(len(pages), func() error { return f.keep(r.first, pages) })
		recycle()
		if err != nil {
			return err
		}
	}
	return nil
}

// FetchOtherForks does the part of the first Advance whose size depends on the number of relations, and which the reserve
// may not cover: it makes all forks but the main ones local. It leaves any failure for Advance to report.
func (d *Dir) FetchOtherForks(ctx context.Context) {
	d.evicting.Lock()
	defer d.evicting.Unlock()
	if d.sizes != nil || d.atOrigin(pageBase) {
		return
	}
	var g errgroup.Group
	g.SetLimit(d.workers)
	for _, s := range d.remoteFiles() {
		if s.Fork != pg.MainFork && ctx.Err() == nil {
			g.Go(func() error {
				return d.withFile(s, func(f *File) error { return f.fetch(ctx, 0, pg.SegmentBlocks) })
			})
		}
	}
	_ = g.Wait()
}

// markLost deals with remote pages that a move cannot fetch, because all replicas have lost them at the old base. They must
// not read as the pages of the new base, so their reads go on failing until they are overwritten or truncated.
func (f *File) markLost(blocks []pg.BlockNumber) error {
	if len(blocks) == 0 || f.isGone() {
		return nil
	}
	var marks []difference
	for _, block := range blocks {
		marks = append(marks, difference{block: block, hash: lostHash})
	}
	if err := f.dir.log.putDifferences(f.seg, marks, nil); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if err := f.make(); err != nil {
		return err
	}
	for _, block := range blocks {
		if f.pages.isRemote(block) {
			f.pages.state[block] = pageEvicted
		}
	}
	f.markDirty()
	return nil
}

// MoveCost returns how many bytes Advance would now make local.
func (d *Dir) MoveCost(m Move) (bytes int64, err error) {
	err = d.visitInvalid(&m, func(_ segment, r run) { bytes += int64(r.n) * pg.BlockSize })
	return bytes, err
}

// Removal describes the remote pages of main forks that a move would fetch only because the nodes have dropped or truncated
// them, while the server has not yet.
type Removal struct {
	Bytes int64

	// The relation that has most of them, and its size up to the last one.
	Relation pg.RelFork
	Blocks   pg.BlockNumber
}

// PendingRemoval returns the Removal of a move.
func (d *Dir) PendingRemoval(m Move) (removal Removal, err error) {
	removed, ends := map[pg.RelFork]pg.BlockNumber{}, map[pg.RelFork]pg.BlockNumber{}
	err = d.visitInvalid(&m, func(s segment, r run) {
		if s.Fork != pg.MainFork || r.first < m.Sizes.of(s) {
			return
		}
		removal.Bytes += int64(r.n) * pg.BlockSize
		removed[s.RelFork] += r.n
		ends[s.RelFork] = max(ends[s.RelFork], s.first()+r.end())
		if removed[s.RelFork] > removed[removal.Relation] {
			removal.Relation = s.RelFork
		}
	})
	removal.Blocks = ends[removal.Relation]
	return removal, err
}

// visitInvalid calls fn for the remote pages that Advance would now make local.
func (d *Dir) visitInvalid(m *Move, fn func(segment, run)) error {
	d.evicting.Lock()
	defer d.evicting.Unlock()
	if d.baseUnknown != nil { // the cluster must go on retaining both candidates
		return d.baseUnknown
	}
	for _, s := range d.affectedFiles(m) {
		err := d.withFile(s, func(f *File) error {
			for _, r := range f.invalidRuns(s, m) {
				fn(s, r)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
