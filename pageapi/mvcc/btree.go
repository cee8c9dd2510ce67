package mvcc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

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

	cstringLength = -2 // attlen of a value that ends with a zero byte
)

// ErrOrder means that the entries of an index page are not sorted as KeyColumn.Compare sorts them.
var ErrOrder = errors.New("the index is not in the expected order")

// Index is a B-tree, and the values to search for in its leading columns.
type Index struct {
	File pg.RelFileLocator
	Key  []KeyColumn
}

// KeyColumn describes a column of an index, and the value to search for.
type KeyColumn struct {
	heap.Column
	Descending, NullsFirst bool
	// Compare returns -1, 0 or 1 for each value, as it is less than, equal to or greater than the key's. The values
	// are decompressed, have no varlena header and are not NULL. They come a page at a time, so that a server can
	// compare them in one query.
	Compare func(ctx context.Context, values [][]byte) ([]int, error)
}

// OidKey searches an ascending column of type oid.
func OidKey(oid pg.Oid) KeyColumn {
	return localKey(heap.Column{Length: 4, Align: 4}, func(v []byte) int { return cmp.Compare(le.Uint32(v), oid) })
}

// NameKey searches an ascending column of type name with the collation C. An index stores it as a cstring.
func NameKey(name string) KeyColumn {
	return localKey(heap.Column{Length: cstringLength}, func(v []byte) int { return bytes.Compare(v, []byte(name)) })
}

func localKey(c heap.Column, compare func([]byte) int) KeyColumn {
	return KeyColumn{Column: c, Compare: func(_ context.Context, values [][]byte) ([]int, error) {
		orders := make([]int, len(values))
		for i, v := range values {
			orders[i] = compare(v)
		}
		return orders, nil
	}}
}

// indexEntry is an index tuple. Its fields are offsets in the page, so that a page's entries hold no pointers.
type indexEntry struct {
	start, next, end int16 // of the tuple, of its next value, and of the tuple's end
	tids, count      int16 // the offset and number of its heap TIDs; above the leaves, the block is the child
	columns          int16 // a pivot may lack the last ones, which are then minus infinity
	order            int8  // negative if it sorts before the key, positive if after it
	hasNulls         bool
}

// decodeEntry returns false if the tuple is invalid.
func decodeEntry(page pg.Page, id pg.ItemID) (indexEntry, bool) {
	if id.Length() < indexHeaderSize || id.Offset()+id.Length() > pg.BlockSize {
		return indexEntry{}, false
	}
	start := int16(id.Offset())
	tid, info := heap.DecodeTID([heap.TIDSize]byte(page[start:])), le.Uint16(page[start+heap.TIDSize:])
	size, count := int(info&indexSizeMask), int16(tid.Item&indexCountMask)
	e := indexEntry{start: start, next: start + indexHeaderSize, end: start + int16(size), tids: start, count: 1, columns: indexCountMask}
	if e.hasNulls = info&indexHasNulls != 0; e.hasNulls {
		e.next += indexHeaderSize
	}
	switch {
	case size == indexHeaderSize: // the first pivot of a page
		e.columns = 0
	case info&indexAltTID == 0:
	case tid.Item&indexPosting == 0:
		e.columns = count
	case count == 0 || tid.Block < indexHeaderSize || int(tid.Block)+int(count)*heap.TIDSize > size:
		return e, false
	default:
		e.tids, e.count = start+int16(tid.Block), count
	}
	return e, e.next <= e.end && size <= id.Length()
}

// value returns the content of the entry's next value that is not NULL.
func (e *indexEntry) value(page pg.Page, c heap.Column) ([]byte, error) {
	if c.Length == cstringLength {
		v, rest, _ := bytes.Cut(page[e.next:e.end], []byte{0})
		e.next = e.end - int16(len(rest))
		return v, nil
	}
	v, next, err := c.Read(page[:e.end], int(e.next)) // a tuple is aligned in its page
	if e.next = int16(next); err != nil {
		return nil, err
	}
	return c.Content(v, nil)
}

// order compares entries with the key, a column at a time.
func (x Index) order(ctx context.Context, page pg.Page, entries []indexEntry) error {
	values := make([][]byte, 0, len(entries))
	for i, c := range x.Key {
		values = values[:0]
		for j := range entries {
			e := &entries[j]
			switch null := e.hasNulls && page[int(e.start)+indexHeaderSize+i/8]>>(i%8)&1 == 0; {
			case e.order != 0:
			case i >= int(e.columns), null && c.NullsFirst:
				e.order = -1
			case null:
				e.order = 1
			default:
				v, err := e.value(page, c.Column)
				if err != nil {
					return fmt.Errorf("item %d is %w: %w", j+1, ErrDamaged, err)
				}
				values = append(values, v)
			}
		}
		orders, err := c.Compare(ctx, values)
		if err != nil {
			return err
		}
		for j := range entries {
			if e := &entries[j]; e.order == 0 {
				if e.order, orders = int8(orders[0]), orders[1:]; c.Descending {
					e.order = -e.order
				}
			}
		}
	}
	return nil
}

// indexStep is the result of searching one page.
type indexStep struct {
	next pg.BlockNumber // to search next, or 0
	leaf bool           // the page is a leaf on which the key belongs
	tids []heap.TID     // of the matching entries of a leaf
}

// step searches one page, or finds the root on the metapage (_bt_search, _bt_moveright).
func (x Index) step(ctx context.Context, src Pages, block pg.BlockNumber, at pg.LSN) (s indexStep, err error) {
	page := make(pg.Page, pg.BlockSize)
	fail := func(err error) (indexStep, error) {
		return s, fmt.Errorf("block %d of index %s at %s: %w", block, x.File, at, err)
	}
	switch err := src.ReadBlocks(ctx, pg.RelFork{RelFileLocator: x.File}, block, at, page); {
	case err != nil:
		return s, err
	case page.IsNew():
		return fail(ErrAbsent)
	case !page.Valid() || page.Special() != pg.BlockSize-btreeSpecialSize:
		return fail(fmt.Errorf("the page is %w", ErrDamaged))
	case block == 0:
		return indexStep{next: le.Uint32(page[btreeRootOffset:])}, nil
	}
	right, flags := le.Uint32(page[page.Special()+4:]), le.Uint16(page[page.Special()+12:])
	if flags&btreeIgnored != 0 {
		return indexStep{next: right}, nil
	}
	entries := make([]indexEntry, page.ItemCount())
	for i := range entries {
		var ok bool
		if entries[i], ok = decodeEntry(page, page.Item(pg.OffsetNumber(i+1))); !ok {
			return fail(fmt.Errorf("item %d is %w", i+1, ErrDamaged))
		}
	}
	if err := x.order(ctx, page, entries); err != nil {
		return fail(err)
	}
	highKey := int8(1) // its order; the rightmost page has none
	if right != 0 && len(entries) > 0 {
		highKey, entries = entries[0].order, entries[1:]
	}
	switch s.leaf = flags&btreeLeaf != 0; {
	case !s.leaf && len(entries) == 0, right != 0 && page.ItemCount() == 0:
		return fail(fmt.Errorf("the page is %w: it is empty", ErrDamaged))
	case !slices.IsSortedFunc(entries, func(a, b indexEntry) int { return int(a.order - b.order) }):
		return fail(ErrOrder)
	case highKey < 0:
		return indexStep{next: right}, nil
	case highKey == 0 && s.leaf:
		s.next = right
	}
	for i, e := range entries {
		if !s.leaf && (i == 0 || e.order < 0) {
			s.next = heap.DecodeTID([heap.TIDSize]byte(page[e.tids:])).Block
		} else if s.leaf && e.order == 0 {
			for n := range e.count {
				s.tids = append(s.tids, heap.DecodeTID([heap.TIDSize]byte(page[e.tids+n*heap.TIDSize:])))
			}
		}
	}
	return s, nil
}

// Search returns the heap TIDs of the entries that match the key at an LSN, and the leaf pages on which the key belongs.
// An empty index has no leaves. The error wraps ErrAbsent if the index has not been built yet.
func (x Index) Search(ctx context.Context, src Pages, at pg.LSN) (tids []heap.TID, leaves []pg.BlockNumber, err error) {
	visited := map[pg.BlockNumber]bool{}
	for block := pg.BlockNumber(0); !visited[block]; {
		s, err := x.step(ctx, src, block, at)
		if err != nil {
			return nil, nil, err
		}
		if s.leaf {
			tids, leaves = append(tids, s.tids...), append(leaves, block)
		}
		if s.next == 0 {
			return tids, leaves, nil
		}
		visited[block], block = true, s.next
	}
	return nil, nil, fmt.Errorf("index %s is %w at %s: it has a cycle", x.File, ErrDamaged, at)
}

// HeapRanges returns the heap pages that matching entries pointed to within a range, each with the ascending ranges in
// which they may have.
//
// Every tuple that commits has an entry that points to its page, from before the commit until the tuple is dead. So it
// is enough to read the key's leaves just before each record that may remove an entry. The walk goes forward in time,
// because a key leaves a page only through a record on that page, but can arrive on one without.
func (x Index) HeapRanges(ctx context.Context, src History, r Range) (map[pg.BlockNumber][]Range, error) {
	ranges := map[pg.BlockNumber][]Range{}
	open := map[pg.BlockNumber]pg.LSN{} // the heap pages that have entries, and the last LSN at which they had none
	previous := r.After
	observe := func(at pg.LSN, tids []heap.TID) {
		present := map[pg.BlockNumber]pg.LSN{}
		for _, tid := range tids {
			present[tid.Block] = cmp.Or(open[tid.Block], previous)
		}
		for block, after := range open {
			if present[block] == 0 {
				ranges[block] = append(ranges[block], Range{after, at})
			}
		}
		open, previous = present, at
	}

	future := map[pg.BlockNumber][]removal{}
	for at := r.After; at <= r.Until; {
		tids, leaves, err := x.Search(ctx, src, at)
		if err != nil {
			return nil, err
		}
		observe(at, tids)
		watched := leaves
		if len(leaves) == 0 {
			watched = []pg.BlockNumber{0} // the metapage, which the first root changes
		}
		next := r.Until + 1 // the record after which the key may belong on other pages
		var ends []pg.LSN
		for _, block := range watched {
			list, ok := future[block]
			if !ok {
				if list, err = removals(ctx, src, x.File, block, Range{at, r.Until}); err != nil {
					return nil, err
				}
			}
			for len(list) > 0 && list[0].end <= at {
				list = list[1:]
			}
			future[block] = list
			for _, v := range list {
				if v.record != "Btree/DELETE" && v.record != "Btree/VACUUM" { // these leave the page its range of keys
					next = min(next, v.end)
					break
				}
				ends = append(ends, v.end)
			}
		}
		ends = append(slices.DeleteFunc(ends, func(end pg.LSN) bool { return end >= next }), next)
		slices.Sort(ends)
		for _, end := range ends {
			tids = tids[:0]
			for _, block := range leaves {
				s, err := x.step(ctx, src, block, end-1)
				if err != nil {
					return nil, err
				}
				tids = append(tids, s.tids...)
			}
			observe(end-1, tids)
		}
		at = next
	}
	observe(r.Until, nil)
	return ranges, nil
}
