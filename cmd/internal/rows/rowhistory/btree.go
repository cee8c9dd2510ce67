package rowhistory

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/pageapi"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// The layout of B-tree pages and index tuples (nbtree.h, itup.h).
const (
	btreeRootOffset  = 32 // of btm_root in the metapage
	btreeSpecialSize = 16
	btreeLeaf        = 0x01
	btreeIgnored     = 0x04 | 0x10 // deleted or half dead

	indexHeaderSize = 8 // twice that with a null bitmap
	indexSizeMask   = 0x1FFF
	indexAltTID     = 0x2000 // t_tid describes a pivot or a posting list
	indexHasNulls   = 0x8000
	indexCountMask  = 0x0FFF
	indexPosting    = 0x2000 // in the item number, with indexAltTID
)

// errOrder says that an index is not in the order in which this machine sorts its keys.
var errOrder = errors.New("the index is not in the expected order")

// btree searches an index for the values of its leading columns.
type btree struct {
	*reader
	file    pg.RelFileLocator
	columns []searchColumn
}

type searchColumn struct {
	heap.Column
	descending, nullsFirst bool
	compare                func(ctx context.Context, values [][]byte) ([]int, error) // each with the value sought
}

// indexEntry is an index tuple.
type indexEntry struct {
	tids   []heap.TID // of its heap tuples; above the leaves, the block is the child
	values [][]byte   // a pivot may lack the last ones, which are then minus infinity
	order  int        // negative if it sorts before the key, positive if after it
}

type btreePage struct {
	leaf, ignored bool
	right         pg.BlockNumber
	bound         int // the order of the high key
	entries       []indexEntry
}

func (b *btree) decode(page pg.Page, item int) (indexEntry, error) {
	var e indexEntry
	id := page.Item(pg.OffsetNumber(item))
	if id.Length() < indexHeaderSize || id.Offset()+id.Length() > pg.BlockSize {
		return e, errors.New("invalid line pointer")
	}
	t := page[id.Offset():][:id.Length()]
	tid, info := heap.DecodeTID([heap.TIDSize]byte(t)), le.Uint16(t[6:])
	start, end, columns := indexHeaderSize, int(info&indexSizeMask), len(b.columns)
	if info&indexHasNulls != 0 {
		start *= 2
	}
	if end < start || end > len(t) {
		return e, errors.New("invalid size")
	}
	switch count := int(tid.Item & indexCountMask); {
	case info&indexAltTID == 0:
		e.tids = []heap.TID{tid}
	case tid.Item&indexPosting == 0:
		e.tids, columns = []heap.TID{tid}, min(columns, count)
	case count == 0 || int(tid.Block)+count*heap.TIDSize > end:
		return e, errors.New("invalid posting list")
	default:
		for i := range count {
			e.tids = append(e.tids, heap.DecodeTID([heap.TIDSize]byte(t[int(tid.Block)+i*heap.TIDSize:])))
		}
	}
	if start == end && info&indexHasNulls == 0 { // the first pivot of a page
		return e, nil
	}
	e.values = make([][]byte, columns)
	offset := 0
	for i := range e.values {
		if info&indexHasNulls == 0 || t[indexHeaderSize+i/8]>>(i%8)&1 != 0 {
			var err error
			if e.values[i], offset, err = b.columns[i].Read(t[start:end], offset); err != nil {
				return e, err
			}
		}
	}
	return e, nil
}

// order compares entries with the key, a column at a time.
func (b *btree) order(ctx context.Context, entries []indexEntry) error {
	for i, c := range b.columns {
		var open []*indexEntry
		var values [][]byte
		for j := range entries {
			switch e := &entries[j]; {
			case e.order != 0:
			case i >= len(e.values), e.values[i] == nil && c.nullsFirst:
				e.order = -1
			case e.values[i] == nil:
				e.order = 1
			default:
				v, err := content(c.Column, e.values[i], nil)
				if err != nil {
					return err
				}
				open, values = append(open, e), append(values, v)
			}
		}
		orders, err := c.compare(ctx, values)
		if err != nil {
			return err
		}
		for j, e := range open {
			if e.order = orders[j]; c.descending {
				e.order = -e.order
			}
		}
	}
	return nil
}

func (b *btree) read(ctx context.Context, block pg.BlockNumber, at pg.LSN) (*btreePage, error) {
	page := make(pg.Page, pg.BlockSize)
	if err := b.page(ctx, pageKey(b.file, block), at, page); err != nil {
		return nil, err
	}
	if !page.Valid() || page.Special() != pg.BlockSize-btreeSpecialSize {
		return nil, fmt.Errorf("block %d of index %s is damaged at %s", block, b.file, at)
	}
	special := page[page.Special():]
	flags := le.Uint16(special[12:])
	p := &btreePage{leaf: flags&btreeLeaf != 0, ignored: flags&btreeIgnored != 0, right: le.Uint32(special[4:]), bound: 1}
	if p.ignored {
		return p, nil
	}
	p.entries = make([]indexEntry, page.ItemCount())
	for i := range p.entries {
		var err error
		if p.entries[i], err = b.decode(page, i+1); err != nil {
			return nil, fmt.Errorf("item %d in block %d of index %s is damaged at %s: %w", i+1, block, b.file, at, err)
		}
	}
	if err := b.order(ctx, p.entries); err != nil {
		return nil, err
	}
	if p.right != 0 && len(p.entries) > 0 {
		p.bound, p.entries = p.entries[0].order, p.entries[1:]
	}
	if !slices.IsSortedFunc(p.entries, func(a, b indexEntry) int { return a.order - b.order }) {
		return nil, errOrder
	}
	return p, nil
}

// leaves returns the leaf pages on which the key belongs at an LSN, and its entries there. An empty index has no leaves.
func (b *btree) leaves(ctx context.Context, at pg.LSN) (leaves []pg.BlockNumber, tids []heap.TID, err error) {
	meta := make(pg.Page, pg.BlockSize)
	if err := b.page(ctx, pageKey(b.file, 0), at, meta); err != nil {
		return nil, nil, err
	}
	if meta.IsNew() || !meta.Valid() {
		return nil, nil, fmt.Errorf("the metapage of index %s is damaged at %s", b.file, at)
	}
	visited := map[pg.BlockNumber]bool{}
	for block := le.Uint32(meta[btreeRootOffset:]); block != 0; {
		if visited[block] {
			return nil, nil, fmt.Errorf("index %s has a cycle at %s", b.file, at)
		}
		visited[block] = true
		p, err := b.read(ctx, block, at)
		switch {
		case err != nil:
			return nil, nil, err
		case p.ignored || p.bound < 0:
			block = p.right
		case p.leaf:
			leaves, tids = append(leaves, block), p.appendMatches(tids)
			if p.bound > 0 {
				return leaves, tids, nil
			}
			block = p.right
		default:
			for i, e := range p.entries {
				if i == 0 || e.order < 0 {
					block = e.tids[0].Block
				}
			}
		}
	}
	return leaves, tids, nil
}

func (p *btreePage) appendMatches(tids []heap.TID) []heap.TID {
	for _, e := range p.entries {
		if e.order == 0 {
			tids = append(tids, e.tids...)
		}
	}
	return tids
}

// Records that leave a leaf page its range of keys.
var (
	keepsEntries   = map[string]bool{"Btree/INSERT_LEAF": true, "Btree/INSERT_POST": true, "Btree/DEDUP": true, "XLOG/FPI_FOR_HINT": true}
	removesEntries = map[string]bool{"Btree/DELETE": true, "Btree/VACUUM": true}
)

// windows returns the heap pages that the key's entries pointed to in a period, and when.
//
// Every tuple that commits has an entry that points to its page, from before the commit until the tuple is dead. So it
// is enough to read the key's leaves just before each record that may take an entry away. The walk goes forward in time,
// because a key leaves a page only through a record on that page, but can arrive on one without.
func (b *btree) windows(ctx context.Context, p *period) (map[pg.BlockNumber][]window, error) {
	windows := map[pg.BlockNumber][]window{}
	open := map[pg.BlockNumber]pg.LSN{} // the heap pages that have entries, and since after when
	previous := p.from - 1
	observe := func(at pg.LSN, tids []heap.TID) {
		present := map[pg.BlockNumber]bool{}
		for _, tid := range tids {
			present[tid.Block] = true
			if _, ok := open[tid.Block]; !ok {
				open[tid.Block] = previous
			}
		}
		for block, after := range open {
			if !present[block] {
				windows[block] = append(windows[block], window{after, at})
				delete(open, block)
			}
		}
		previous = at
	}

	future := map[pg.BlockNumber][]pageapi.Version{}
	for at := p.from; at <= p.to; {
		leaves, tids, err := b.leaves(ctx, at)
		if err != nil {
			return nil, err
		}
		observe(at, tids)
		watched := leaves
		if len(leaves) == 0 {
			watched = []pg.BlockNumber{0} // the metapage, which the first root changes
		}
		next := p.to + 1 // the record after which the key may belong on other pages
		var removals []pg.LSN
		for _, block := range watched {
			versions, ok := future[block]
			if !ok {
				if versions, err = b.versions(ctx, pageKey(b.file, block), window{at, p.to}); err != nil {
					return nil, err
				}
			}
			for len(versions) > 0 && versions[0].LSN <= at {
				versions = versions[1:]
			}
			future[block] = versions
			for _, v := range versions {
				if removesEntries[v.Record] {
					removals = append(removals, v.LSN)
				} else if !keepsEntries[v.Record] {
					next = min(next, v.LSN)
					break
				}
			}
		}
		removals = append(slices.DeleteFunc(removals, func(end pg.LSN) bool { return end >= next }), next)
		slices.Sort(removals)
		for _, end := range removals {
			tids = tids[:0]
			for _, block := range leaves {
				page, err := b.read(ctx, block, end-1)
				if err != nil {
					return nil, err
				}
				tids = page.appendMatches(tids)
			}
			observe(end-1, tids)
		}
		at = next
	}
	observe(p.to, nil)
	return windows, nil
}
