package rowchange

import (
	"bytes"
	"context"
	"iter"
	"maps"
	"slices"
	"sync"

	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

const maxItems = mvcc.MaxItems

// tidSet is a set of TIDs. It takes a bitmap for each block.
type tidSet map[pg.BlockNumber]*[maxItems/64 + 1]uint64

func (s tidSet) add(t heap.TID) {
	bits := s[t.Block]
	if bits == nil {
		bits = new([maxItems/64 + 1]uint64)
		s[t.Block] = bits
	}
	bits[t.Item/64] |= 1 << (t.Item % 64)
}

func (s tidSet) has(t heap.TID) bool {
	bits := s[t.Block]
	return bits != nil && bits[t.Item/64]&(1<<(t.Item%64)) != 0
}

func (s tidSet) subtract(other tidSet) {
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

// all yields the TIDs in ascending order.
func (s tidSet) all() iter.Seq[heap.TID] {
	return func(yield func(heap.TID) bool) {
		for _, block := range slices.Sorted(maps.Keys(s)) {
			bits := s[block]
			for item := range pg.OffsetNumber(maxItems + 1) {
				if bits[item/64]&(1<<(item%64)) != 0 && !yield(heap.TID{Block: block, Item: item}) {
					return
				}
			}
		}
	}
}

// blockRange returns the block numbers from first up to, but not including, end.
func blockRange(first, end pg.BlockNumber) (blocks []pg.BlockNumber) {
	for b := first; b < end; b++ {
		blocks = append(blocks, b)
	}
	return blocks
}

// below returns those of the ascending blocks that a file of the given size has.
func below(blocks []pg.BlockNumber, size pg.BlockNumber) []pg.BlockNumber {
	n, _ := slices.BinarySearch(blocks, size)
	return blocks[:n]
}

// tupleFunc receives a tuple, which is valid during the call.
type tupleFunc func(heap.TID, heap.Tuple) error

// eachVisible calls fn for all tuples of a file that are visible at a moment.
func (m *moment) eachVisible(ctx context.Context, file pg.RelFileLocator, fn tupleFunc) error {
	return m.scanVisible(ctx, file, func(int, int) {}, fn)
}

// scanVisible is eachVisible with progress, as in output.advance.
func (m *moment) scanVisible(ctx context.Context, file pg.RelFileLocator, advance func(done, total int), fn tupleFunc) error {
	return mvcc.Scan(ctx, m.past, file, m.LSN, func(block, size pg.BlockNumber, tuples []mvcc.Tuple) error {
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

// visibleAt returns nil unless a page has a visible tuple at a TID.
func (m *moment) visibleAt(ctx context.Context, page pg.Page, tid heap.TID) (heap.Tuple, error) {
	t, err := mvcc.TupleAt(page, tid)
	if t == nil {
		return nil, err
	}
	if ok, err := m.Visible(ctx, t); err != nil || !ok {
		return nil, err
	}
	return t, nil
}

// eachDifference compares a file that exists at both moments. It calls gone for the tuples that are visible only at the
// earlier one, and fresh for those that are visible only at the later one.
func (c *comparison) eachDifference(ctx context.Context, file pg.RelFileLocator, gone, fresh tupleFunc) error {
	return c.scanDifferences(ctx, file, func(int, int) {}, gone, fresh)
}

// scanDifferences is eachDifference with progress. The total must already include the listed candidates.
func (c *comparison) scanDifferences(ctx context.Context, file pg.RelFileLocator, advance func(done, total int), gone, fresh tupleFunc) error {
	candidates, listed := c.candidates[file]
	if !listed && c.candidates != nil {
		return nil
	}
	oldSize, err := c.before.past.Blocks(ctx, pg.RelFork{RelFileLocator: file}, c.before.LSN)
	if err != nil {
		return err
	}
	newSize, err := c.after.past.Blocks(ctx, pg.RelFork{RelFileLocator: file}, c.after.LSN)
	if err != nil {
		return err
	}
	if c.candidates == nil {
		candidates = blockRange(0, max(oldSize, newSize))
		advance(0, len(candidates))
	}
	return readAhead(ctx, candidates, func(ctx context.Context, blocks []pg.BlockNumber) (pages [2][]pg.Page, err error) {
		pages[earlier], err = c.before.readPages(ctx, file, below(blocks, oldSize))
		if pages[later] = pages[earlier]; err == nil && !c.oneCommit { // a commit record changes no page of a table
			pages[later], err = c.after.readPages(ctx, file, below(blocks, newSize))
		}
		return pages, err
	}, func(blocks []pg.BlockNumber, pages [2][]pg.Page) error {
		for i, block := range blocks {
			if err := c.comparePages(ctx, block, pageOrEmpty(pages[earlier], i), pageOrEmpty(pages[later], i), gone, fresh); err != nil {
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
	batches := slices.Collect(slices.Chunk(blocks, batchBlocks))
	for i, batch := range batches {
		for _, ahead := range batches[len(pending):min(i+depth, len(batches))] {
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

func (c *comparison) comparePages(ctx context.Context, block pg.BlockNumber, oldPage, newPage pg.Page, gone, fresh tupleFunc) error {
	for item := range pg.OffsetNumber(max(oldPage.ItemCount(), newPage.ItemCount())) {
		tid := heap.TID{Block: block, Item: item + 1}
		was, err := c.before.visibleAt(ctx, oldPage, tid)
		if err != nil {
			return err
		}
		is, err := c.after.visibleAt(ctx, newPage, tid)
		if err != nil {
			return err
		}
		// The item may have been reused in between. System catalogs, which are updated in place, keep their xmin.
		if was != nil && is != nil && was.Xmin() == is.Xmin() && (frozen(is) || !frozen(was) || bytes.Equal(dataOf(was), dataOf(is))) {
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

func frozen(t heap.Tuple) bool { return t.Infomask()&heap.XminFrozen == heap.XminFrozen }

// dataOf returns the columns of a tuple that mvcc.TupleAt has checked.
func dataOf(t heap.Tuple) []byte { return t[t.Hoff():] }

// hasSuccessor reports whether the updater of a tuple wrote a new version to the same file.
func hasSuccessor(tid heap.TID, t heap.Tuple) bool {
	next := t.Ctid()
	return next != tid && next.Item <= maxItems
}

// movedAway reports whether the updater of a tuple moved the row to another partition.
func movedAway(t heap.Tuple) bool { return t.Ctid().Item == heap.MovedPartitionsItem }

// chain is a row that one transaction updated, on the way from its old version to its new one.
type chain struct {
	old, next heap.TID
	updater   pg.TransactionID // must be the xmin of next
}

// follower follows t_ctid at the commit of the transaction that made the updates. No version that the transaction
// wrote can have been pruned before then.
type follower struct {
	after *moment
	file  pg.RelFileLocator
	pages map[pg.BlockNumber]pg.Page
	moved tidSet // receives the old versions of the rows that went on to another partition
}

// follow returns the TIDs of the old and new versions of the rows that still exist, and those of the deleted ones.
func (f *follower) follow(ctx context.Context, chains []chain) (olds, news, deleted []heap.TID, err error) {
	for len(chains) > 0 {
		if err := f.load(ctx, chains); err != nil {
			return nil, nil, nil, err
		}
		open := chains[:0]
		for _, c := range chains {
			t, err := mvcc.TupleAt(f.pages[c.next.Block], c.next)
			if err != nil {
				return nil, nil, nil, err
			}
			if t == nil || t.Xmin() != c.updater {
				deleted = append(deleted, c.old)
				continue
			}
			switch visible, err := f.after.Visible(ctx, t); {
			case err != nil:
				return nil, nil, nil, err
			case visible:
				olds, news = append(olds, c.old), append(news, c.next)
			case hasSuccessor(c.next, t):
				if c.updater, err = f.after.Updater(ctx, t); err != nil {
					return nil, nil, nil, err
				}
				c.next = t.Ctid()
				open = append(open, c)
			default:
				if deleted = append(deleted, c.old); movedAway(t) {
					f.moved.add(c.old)
				}
			}
		}
		chains = open
		if err := ctx.Err(); err != nil {
			return nil, nil, nil, err
		}
	}
	return olds, news, deleted, nil
}

// load reads the pages that the chains lead to next.
func (f *follower) load(ctx context.Context, chains []chain) error {
	if len(f.pages) > cachedPages {
		clear(f.pages)
	}
	var missing []pg.BlockNumber
	for _, c := range chains {
		if f.pages[c.next.Block] == nil {
			missing = append(missing, c.next.Block)
		}
	}
	slices.Sort(missing)
	missing = slices.Compact(missing)
	pages, err := f.after.readPages(ctx, f.file, missing)
	for i, page := range pages {
		f.pages[missing[i]] = page
	}
	return err
}
