package rowhistory

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// parallelReads bounds the requests that wait for a node at once.
const parallelReads = 16

// tuple is a heap tuple with the header that it had last.
type tuple struct {
	heap.Tuple
	leaf    *leaf
	tid     heap.TID
	seen    pg.LSN // the last LSN at which it was read
	settled bool   // at the period's start, a hint bit said that its insertion had committed

	born pageapi.Commit // zero if it was visible at the period's start
	died pageapi.Commit // zero if it is visible at the period's end
	text [][]byte
}

// transient reports whether only the transaction that made the tuple ever saw it.
func (t *tuple) transient() bool { return t.born.End != 0 && t.born.End == t.died.End }

// window is the span (after, until] in which a page may have had the key.
type window struct{ after, until pg.LSN }

func (p *period) whole() window { return window{p.from - 1, p.to} }

// matcher tells which of a page's tuples are wanted.
type matcher func([]heap.Tuple) ([]bool, error)

// keepsTuples has the records that remove nothing from a heap page. Any other record may.
var keepsTuples = map[string]bool{
	"Heap/INSERT": true, "Heap/UPDATE": true, "Heap/HOT_UPDATE": true, "Heap/DELETE": true, "Heap/LOCK": true, "Heap/INPLACE": true,
	"Heap/HEAP_CONFIRM": true, "Heap2/MULTI_INSERT": true, "Heap2/LOCK_UPDATED": true, "Heap2/VISIBLE": true, "Heap2/FREEZE_PAGE": true,
	"XLOG/FPI_FOR_HINT": true,
}

// search returns the tuples of a leaf that may have had the key in a period, whether or not they were committed.
func (r *reader) search(ctx context.Context, p *period, l *leaf, k key) ([]*tuple, error) {
	match := func(tuples []heap.Tuple) ([]bool, error) { return k.matches(ctx, l, tuples) }
	if tree := k.bestIndex(r, l); tree != nil {
		windows, err := tree.windows(ctx, p)
		if err == nil {
			return r.collect(ctx, p, l, windows, match)
		}
		if !errors.Is(err, errOrder) {
			return nil, err
		}
	}
	r.note("every page of the table was searched for all or part of the span, because no usable B-tree index began with the key")
	windows, err := r.scan(ctx, p, l, match)
	if err != nil {
		return nil, err
	}
	if err := r.addChanged(ctx, p, l.file, windows); err != nil {
		return nil, err
	}
	return r.collect(ctx, p, l, windows, match)
}

// scan finds the pages that have the key at a period's start.
func (r *reader) scan(ctx context.Context, p *period, l *leaf, match matcher) (map[pg.BlockNumber][]window, error) {
	fork := pg.RelFork{RelFileLocator: l.file}
	size, err := r.past.Blocks(ctx, fork, p.from)
	if err != nil {
		return nil, err
	}
	windows := map[pg.BlockNumber][]window{}
	buffer := make([]byte, pageapi.MaxBatch*pg.BlockSize)
	for first := pg.BlockNumber(0); first < size; first += pageapi.MaxBatch {
		n := min(size-first, pageapi.MaxBatch)
		if err := r.past.ReadBlocks(ctx, fork, first, p.from, buffer[:n*pg.BlockSize]); err != nil {
			return nil, err
		}
		for i := range n {
			items, _, err := matching(buffer[i*pg.BlockSize:][:pg.BlockSize], match)
			if err != nil {
				return nil, fmt.Errorf("block %d at %s: %w", first+i, p.from, err)
			}
			if len(items) > 0 {
				windows[first+i] = []window{p.whole()}
			}
		}
		r.Progress(int64(first+n)*pg.BlockSize, int64(size)*pg.BlockSize)
	}
	return windows, nil
}

// addChanged adds the pages that changed in a period.
func (r *reader) addChanged(ctx context.Context, p *period, file pg.RelFileLocator, windows map[pg.BlockNumber][]window) error {
	if p.from == p.to {
		return nil
	}
	return r.pages.ChangedBlocks(ctx, r.at(p.to), p.from, []pg.RelFileLocator{file}, func(_ pg.RelFileLocator, blocks []pg.BlockNumber) error {
		for _, block := range blocks {
			windows[block] = append(windows[block], window{p.from, p.to})
		}
		return nil
	})
}

// matching returns the wanted tuples of a page.
func matching(page pg.Page, match matcher) (items []pg.OffsetNumber, tuples []heap.Tuple, err error) {
	if page.IsNew() {
		return nil, nil, nil
	}
	if !page.Valid() {
		return nil, nil, errors.New("invalid page header")
	}
	for item := pg.OffsetNumber(1); int(item) <= page.ItemCount(); item++ {
		if page.Item(item).Flags() != pg.LPNormal {
			continue
		}
		t, err := heap.TupleAt(page, item)
		if err != nil {
			return nil, nil, err
		}
		items, tuples = append(items, item), append(tuples, t)
	}
	wanted, err := match(tuples)
	if err != nil {
		return nil, nil, err
	}
	n := 0
	for i := range tuples {
		if wanted[i] {
			items[n], tuples[n] = items[i], tuples[i]
			n++
		}
	}
	return items[:n], tuples[:n], nil
}

// collect returns the wanted tuples that pages had in their windows.
func (r *reader) collect(ctx context.Context, p *period, l *leaf, windows map[pg.BlockNumber][]window, match matcher) ([]*tuple, error) {
	var (
		mu   sync.Mutex
		all  []*tuple
		done int64
	)
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(parallelReads)
	for block, list := range windows {
		group.Go(func() error {
			found, err := r.collectPage(ctx, p, l, block, list, match)
			mu.Lock()
			defer mu.Unlock()
			all, done = append(all, found...), done+1
			r.Progress(done*pg.BlockSize, int64(len(windows))*pg.BlockSize)
			return err
		})
	}
	err := group.Wait()
	return all, err
}

func (r *reader) collectPage(ctx context.Context, p *period, l *leaf, block pg.BlockNumber, windows []window, match matcher) ([]*tuple, error) {
	key := pageKey(l.file, block)
	var moments []pg.LSN
	span := windows[0]
	for _, w := range windows {
		span = window{min(span.after, w.after), max(span.until, w.until)}
		moments = append(moments, w.until)
	}
	if span.after < p.from {
		moments = append(moments, p.from)
	}
	versions, err := r.versions(ctx, key, window{max(span.after, p.from), span.until})
	if err != nil {
		return nil, err
	}
	for _, v := range versions {
		if !keepsTuples[v.Record] && slices.ContainsFunc(windows, func(w window) bool { return w.after < v.LSN && v.LSN <= w.until }) {
			moments = append(moments, v.LSN-1)
		}
	}
	slices.Sort(moments)

	var found []*tuple
	newest := map[pg.OffsetNumber]*tuple{}
	page := make(pg.Page, pg.BlockSize)
	for _, at := range slices.Compact(moments) {
		if err := r.heapPage(ctx, key, at, page); err != nil {
			return nil, err
		}
		items, tuples, err := matching(page, match)
		if err != nil {
			return nil, fmt.Errorf("block %d at %s: %w", block, at, err)
		}
		for i, now := range tuples {
			t := newest[items[i]]
			if now.Xmin() == 0 { // INSERT ... ON CONFLICT took its insertion back, though its transaction may commit
				if t != nil && t.Xmax() == 0 && bytes.Equal(t.Tuple[heap.HeaderSize:], now[heap.HeaderSize:]) {
					t.SetXmin(0)
				}
				continue
			}
			if t == nil || t.Xmin() != now.Xmin() {
				t = &tuple{leaf: l, tid: heap.TID{Block: block, Item: items[i]}, settled: at == p.from && now.Infomask()&heap.XminCommitted != 0}
				newest[items[i]], found = t, append(found, t)
			}
			t.Tuple, t.seen = append(t.Tuple[:0], now...), at
		}
	}
	return found, nil
}

func pageKey(file pg.RelFileLocator, block pg.BlockNumber) pg.PageKey {
	return pg.PageKey{RelFork: pg.RelFork{RelFileLocator: file}, Block: block}
}

func (r *reader) page(ctx context.Context, key pg.PageKey, at pg.LSN, page pg.Page) error {
	_, err := r.pages.Pages(ctx, r.at(at), key.RelFork, []pg.BlockNumber{key.Block}, page)
	return err
}

// heapPage is page for a block that may lie beyond the end of its file, where it is empty.
func (r *reader) heapPage(ctx context.Context, key pg.PageKey, at pg.LSN, page pg.Page) error {
	err := r.page(ctx, key, at, page)
	if err == nil {
		return nil
	}
	if size, sizeErr := r.past.Blocks(ctx, key.RelFork, at); sizeErr != nil || key.Block < size {
		return err
	}
	clear(page)
	return nil
}

// errEnough ends a listing early.
var errEnough = errors.New("enough")

// versions returns the versions of a page in a window, oldest first.
func (r *reader) versions(ctx context.Context, key pg.PageKey, w window) ([]pageapi.Version, error) {
	var versions []pageapi.Version
	_, err := r.pages.History(ctx, r.at(w.until), key, 0, func(v pageapi.Version) error {
		if v.LSN <= w.after {
			return errEnough
		}
		versions = append(versions, v)
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return nil, err
	}
	slices.Reverse(versions)
	return versions, nil
}
