package pageread

import (
	"bytes"
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file scans the tuples of a table's file at one moment, and compares those of two moments. It also decodes what a
// tuple's header says about the next version of its row.

// TIDSet is a set of TIDs. It takes a bitmap for each block.
type TIDSet map[pg.BlockNumber]*[mvcc.MaxItems/64 + 1]uint64

// Add inserts a TID.
func (s TIDSet) Add(t heap.TID) {
	bits := s[t.Block]
	if bits == nil {
		bits = new([mvcc.MaxItems/64 + 1]uint64)
		s[t.Block] = bits
	}
	bits[t.Item/64] |= 1 << (t.Item % 64)
}

// Has reports whether the set contains a TID.
func (s TIDSet) Has(t heap.TID) bool {
	bits := s[t.Block]
	return bits != nil && bits[t.Item/64]&(1<<(t.Item%64)) != 0
}

// Subtract removes the TIDs of another set.
func (s TIDSet) Subtract(other TIDSet) {
	for block, theirs := range other {
		if bits := s[block]; bits != nil {
			var left uint64
			for i := range bits {
				bits[i] &^= theirs[i]
				left |= bits[i]
			}
			if left == 0 {
				delete(s, block)
			}
		}
	}
}

// All yields the TIDs in ascending order.
func (s TIDSet) All() iter.Seq[heap.TID] {
	return func(yield func(heap.TID) bool) {
		for _, block := range slices.Sorted(maps.Keys(s)) {
			bits := s[block]
			for item := range pg.OffsetNumber(mvcc.MaxItems + 1) {
				if bits[item/64]&(1<<(item%64)) != 0 && !yield(heap.TID{Block: block, Item: item}) {
					return
				}
			}
		}
	}
}

// BlockRange returns the block numbers from first up to, but not including, end.
func BlockRange(first, end pg.BlockNumber) (blocks []pg.BlockNumber) {
	for b := first; b < end; b++ {
		blocks = append(blocks, b)
	}
	return blocks
}

// Below returns those of the ascending blocks that a file of the given size has.
func Below(blocks []pg.BlockNumber, size pg.BlockNumber) []pg.BlockNumber {
	n, _ := slices.BinarySearch(blocks, size)
	return blocks[:n]
}

// TupleFunc receives a tuple, which is valid during the call.
type TupleFunc func(heap.TID, heap.Tuple) error

// EachVisible calls fn for all tuples of a file that are visible at a moment.
func (m *Moment) EachVisible(ctx context.Context, file pg.RelFileLocator, fn TupleFunc) error {
	return m.ScanVisible(ctx, file, func(int, int) {}, fn)
}

// ScanVisible is EachVisible with progress: advance adds to the pages that have been read, and to their total.
func (m *Moment) ScanVisible(ctx context.Context, file pg.RelFileLocator, advance func(done, total int), fn TupleFunc) error {
	return mvcc.Scan(ctx, m.Past, file, m.LSN, func(block, size pg.BlockNumber, tuples []mvcc.Tuple) error {
		if block == 0 {
			advance(0, int(size))
		}
		advance(1, 0)
		for _, t := range tuples {
			visible, err := m.Visible(ctx, t.Tuple)
			if visible {
				err = fn(t.TID, t.Tuple)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// VisibleAt returns nil unless a page has a visible tuple at a TID.
func (m *Moment) VisibleAt(ctx context.Context, page pg.Page, tid heap.TID) (heap.Tuple, error) {
	t, err := mvcc.TupleAt(page, tid)
	if t == nil {
		return nil, err
	}
	if ok, err := m.Visible(ctx, t); err != nil || !ok {
		return nil, err
	}
	return t, nil
}

// Diff compares the tuples of two moments. Candidates lists the blocks that may differ, in ascending order. A file
// without an entry is unchanged.
type Diff struct {
	Before, After *Moment
	OneCommit     bool                                   // only a commit record lies between them
	Candidates    map[pg.RelFileLocator][]pg.BlockNumber // nil: all blocks of all files

	// Transient, unless nil, receives the tuples that the commit both wrote and removed. It requires OneCommit.
	Transient TupleFunc
}

// Each compares a file that exists at both moments. It calls gone for the tuples that are visible only at the
// earlier one, and fresh for those that are visible only at the later one.
func (d Diff) Each(ctx context.Context, file pg.RelFileLocator, gone, fresh TupleFunc) error {
	return d.Scan(ctx, file, func(int, int) {}, gone, fresh)
}

// Scan is Each with progress. The total must already include the listed candidates.
func (d Diff) Scan(ctx context.Context, file pg.RelFileLocator, advance func(done, total int), gone, fresh TupleFunc) error {
	const earlier, later = 0, 1
	candidates, listed := d.Candidates[file]
	if !listed && d.Candidates != nil {
		return nil
	}
	oldSize, err := d.Before.Past.Blocks(ctx, pg.RelFork{RelFileLocator: file}, d.Before.LSN)
	if err != nil {
		return err
	}
	newSize, err := d.After.Past.Blocks(ctx, pg.RelFork{RelFileLocator: file}, d.After.LSN)
	if err != nil {
		return err
	}
	if d.Candidates == nil {
		candidates = BlockRange(0, max(oldSize, newSize))
		advance(0, len(candidates))
	}
	return readAhead(ctx, candidates, func(ctx context.Context, blocks []pg.BlockNumber) (pages [2][]pg.Page, err error) {
		pages[earlier], err = d.Before.ReadPages(ctx, file, Below(blocks, oldSize))
		if pages[later] = pages[earlier]; err == nil && !d.OneCommit { // a commit record changes no page of a table
			pages[later], err = d.After.ReadPages(ctx, file, Below(blocks, newSize))
		}
		return pages, err
	}, func(blocks []pg.BlockNumber, pages [2][]pg.Page) error {
		for i, block := range blocks {
			if err := d.comparePages(ctx, block, pageOrEmpty(pages[earlier], i), pageOrEmpty(pages[later], i), gone, fresh); err != nil {
				return err
			}
		}
		advance(len(blocks), 0)
		return nil
	})
}

// readAhead calls use for batches of blocks in order, while read runs for the next few.
func readAhead[T any](ctx context.Context, blocks []pg.BlockNumber,
	read func(context.Context, []pg.BlockNumber) (T, error), use func([]pg.BlockNumber, T) error) error {
	const depth = 4
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var pending []func() (T, error)
	batches := slices.Collect(slices.Chunk(blocks, pageapi.MaxBatch))
	for i, batch := range batches {
		for _, ahead := range batches[len(pending):min(i+depth, len(batches))] {
			// The goroutine starts the read. Calling result again waits for that read, and returns what it returned.
			result := sync.OnceValues(func() (T, error) { return read(ctx, ahead) })
			pending = append(pending, result)
			running.Go(func() { _, _ = result() })
		}
		pages, err := pending[i]()
		if pending[i] = nil; err == nil {
			err = use(batch, pages)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func pageOrEmpty(pages []pg.Page, i int) pg.Page {
	if i < len(pages) {
		return pages[i]
	}
	return make(pg.Page, pg.BlockSize)
}

// comparePages compares two versions of a page item by item. An item that is visible in both holds the same tuple if
// its xmin is the same. The exception is a frozen tuple that gave way to an unfrozen one with other data: its xmin was
// assigned again after wraparound.
func (d Diff) comparePages(ctx context.Context, block pg.BlockNumber, oldPage, newPage pg.Page, gone, fresh TupleFunc) error {
	for item := range pg.OffsetNumber(max(oldPage.ItemCount(), newPage.ItemCount())) {
		tid := heap.TID{Block: block, Item: item + 1}
		was, err := d.Before.VisibleAt(ctx, oldPage, tid)
		if err != nil {
			return err
		}
		is, err := d.After.VisibleAt(ctx, newPage, tid)
		if err != nil {
			return err
		}
		if was == nil && is == nil {
			if err := d.reportTransient(ctx, newPage, tid); err != nil {
				return err
			}
			continue
		}
		// The item may have been reused in between. System catalogs, which are updated in place, keep their xmin.
		if was != nil && is != nil && was.Xmin() == is.Xmin() && (frozen(is) || !frozen(was) || bytes.Equal(DataOf(was), DataOf(is))) {
			continue
		}
		if was != nil {
			if err := gone(tid, was); err != nil {
				return err
			}
		}
		if is != nil {
			if err := fresh(tid, is); err != nil {
				return err
			}
		}
	}
	return nil
}

// reportTransient calls d.Transient for an item that neither moment sees, if its insertion committed between them.
func (d Diff) reportTransient(ctx context.Context, page pg.Page, tid heap.TID) error {
	if d.Transient == nil {
		return nil
	}
	t, err := mvcc.TupleAt(page, tid)
	if err != nil || t == nil {
		return err
	}
	older, err := d.Before.Inserted(ctx, t)
	if err != nil || older {
		return err
	}
	committed, err := d.After.Inserted(ctx, t)
	if err != nil || !committed {
		return err
	}
	return d.Transient(tid, t)
}

func frozen(t heap.Tuple) bool { return t.Infomask()&heap.XminFrozen == heap.XminFrozen }

// DataOf returns the columns of a tuple that mvcc.TupleAt has checked.
func DataOf(t heap.Tuple) []byte { return t[t.Hoff():] }

// HasSuccessor reports whether the updater of a tuple wrote a new version to the same file. The t_ctid of a deleted
// tuple points to itself. An item beyond MaxItems is a marker, as for a move between partitions.
func HasSuccessor(tid heap.TID, t heap.Tuple) bool {
	next := t.Ctid()
	return next != tid && next.Item <= mvcc.MaxItems
}

// MovedAway reports whether the updater of a tuple moved the row to another partition.
func MovedAway(t heap.Tuple) bool { return t.Ctid().Item == heap.MovedPartitionsItem }

// HeapUpdated is the bit of t_infomask that marks a tuple that an update wrote (HEAP_UPDATED).
const HeapUpdated = 0x2000

// TupleID names a tuple in a file. A TID alone does not, because items are reused.
type TupleID struct {
	TID  heap.TID
	Xmin pg.TransactionID
}

// EachTuple calls fn for the tuples of some blocks, visible or not.
func (m *Moment) EachTuple(ctx context.Context, file pg.RelFileLocator, blocks []pg.BlockNumber, fn TupleFunc) error {
	read := func(ctx context.Context, blocks []pg.BlockNumber) ([]pg.Page, error) {
		return m.ReadPages(ctx, file, blocks)
	}
	return readAhead(ctx, blocks, read, func(blocks []pg.BlockNumber, pages []pg.Page) error {
		for i, page := range pages {
			for tid := (heap.TID{Block: blocks[i], Item: 1}); int(tid.Item) <= page.ItemCount(); tid.Item++ {
				t, err := mvcc.TupleAt(page, tid)
				if err != nil {
					return err
				}
				if t == nil {
					continue
				}
				if err := fn(tid, t); err != nil {
					return err
				}
			}
		}
		return nil
	})
}
