package pgcatalog

import (
	"context"
	"encoding/binary"
	"fmt"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file looks rows of system catalogs up in their B-tree indexes (nbtree.h, _bt_search, _bt_moveright). A catalog of 100,000 relations has thousands of pages, a look-up
// reads four.

// keyOrder compares an index entry with what is sought: negative before it, positive behind it. A key above the leaves may lack its last columns: then only the first ones
// count, and what is missing comes before everything.
type keyOrder func(key []byte, columns int) int

const (
	btreeRoot    = 32 // of btm_root in the first page: behind the page header, btm_magic and btm_version
	btreeSpecial = 16 // BTPageOpaqueData

	btreeLeaf    = 0x01
	btreeIgnored = 0x04 | 0x10 // deleted or half dead

	indexTupleHeader = 8
	indexSizeMask    = 0x1FFF
	indexAltTID      = 0x2000 // the place is none: it counts columns, or heap tuples
	indexHasNulls    = 0x8000
	indexColumnsMask = 0x0FFF
	indexPosting     = 0x2000 // in the item number, with indexAltTID: it counts heap tuples
	allColumns       = 32     // of an entry that lacks none
)

// btreePage is one page of an index.
type btreePage struct {
	pg.Page
	next  pg.BlockNumber // to the right; 0: it is the last one
	flags uint16
}

// first is the item number of the first entry. Before it is the upper bound of the page's keys, but for the last page.
func (p *btreePage) first() int {
	if p.next == 0 {
		return 1
	}
	return 2
}

// entry returns an item's heap tuples or lower page, and its key. Equal keys may share an item, which then has a list of places behind the key (a posting list).
func (p *btreePage) entry(item int) (at []heap.TID, key []byte, columns int, err error) {
	id := p.Item(pg.OffsetNumber(item))
	if id.Length() < indexTupleHeader || id.Offset()+id.Length() > pg.BlockSize {
		return nil, nil, 0, fmt.Errorf("item %d is damaged", item)
	}
	d := p.Page[id.Offset() : id.Offset()+id.Length()]
	place, info := heap.DecodeTID([heap.TIDSize]byte(d)), binary.LittleEndian.Uint16(d[6:])
	end := int(info & indexSizeMask)
	if info&indexHasNulls != 0 || end < indexTupleHeader || end > len(d) {
		return nil, nil, 0, fmt.Errorf("item %d is not a valid entry of a catalog index", item)
	}
	if info&indexAltTID == 0 {
		return []heap.TID{place}, d[indexTupleHeader:end], allColumns, nil
	}
	n := int(place.Item & indexColumnsMask)
	if place.Item&indexPosting == 0 {
		return []heap.TID{place}, d[indexTupleHeader:end], n, nil
	}
	list := int(place.Block)
	if n == 0 || list < indexTupleHeader || list+n*heap.TIDSize > end {
		return nil, nil, 0, fmt.Errorf("item %d is damaged", item)
	}
	for i := range n {
		at = append(at, heap.DecodeTID([heap.TIDSize]byte(d[list+i*heap.TIDSize:])))
	}
	return at, d[indexTupleHeader:list], allColumns, nil
}

// compare is order for one of the page's items.
func (p *btreePage) compare(item int, order keyOrder) (int, []heap.TID, error) {
	if item > p.ItemCount() {
		return 0, nil, fmt.Errorf("it has no item %d", item)
	}
	at, key, columns, err := p.entry(item)
	if err != nil || columns == 0 { // nothing comes before a key without columns
		return -1, at, err
	}
	return order(key, columns), at, nil
}

// index reads a page of an index.
func (k *catalog) index(ctx context.Context, loc pg.RelFileLocator, block pg.BlockNumber) (*btreePage, error) {
	p := &btreePage{Page: make(pg.Page, pg.BlockSize)}
	if err := k.src.ReadBlocks(ctx, pg.RelFork{RelFileLocator: loc}, block, k.at, p.Page); err != nil {
		return nil, err
	}
	switch {
	case p.IsNew():
		return nil, fmt.Errorf("index %s block %d: %w", loc, block, ErrAbsent)
	case !p.Valid() || p.Special() != pg.BlockSize-btreeSpecial:
		return nil, fmt.Errorf("index %s block %d is damaged", loc, block)
	}
	special := p.Page[pg.BlockSize-btreeSpecial:]
	p.next, p.flags = binary.LittleEndian.Uint32(special[4:]), binary.LittleEndian.Uint16(special[12:])
	return p, nil
}

// search finds the heap tuples whose keys order takes for equal, and the leaf pages on which such keys have their place.
func (k *catalog) search(ctx context.Context, loc pg.RelFileLocator, order keyOrder) (found []heap.TID, leaves []pg.BlockNumber, err error) {
	meta, err := k.index(ctx, loc, 0)
	if err != nil {
		return nil, nil, err
	}
	block := binary.LittleEndian.Uint32(meta.Page[btreeRoot:])
	for block != 0 {
		p, err := k.index(ctx, loc, block)
		if err != nil {
			return nil, nil, err
		}
		next, at, err := p.step(order)
		if err != nil {
			return nil, nil, fmt.Errorf("index %s block %d: %w", loc, block, err)
		}
		if p.flags&btreeLeaf != 0 && p.flags&btreeIgnored == 0 {
			found, leaves = append(found, at...), append(leaves, block)
		}
		block = next
	}
	return found, leaves, nil
}

// step returns what a leaf has, and the page to look at next: to the right while there may be more there, else below; 0: that was all.
func (p *btreePage) step(order keyOrder) (next pg.BlockNumber, found []heap.TID, err error) {
	bound := 1 // of a page that is the last one
	if p.next != 0 {
		if bound, _, err = p.compare(1, order); err != nil {
			return 0, nil, err
		}
	}
	if p.flags&btreeIgnored != 0 || bound < 0 {
		return p.next, nil, nil
	}
	for item := p.first(); item <= p.ItemCount(); item++ {
		c, at, err := p.compare(item, order)
		switch {
		case err != nil:
			return 0, nil, err
		case p.flags&btreeLeaf == 0 && c < 0:
			next = at[0].Block
		case p.flags&btreeLeaf == 0:
			return next, nil, nil
		case c > 0:
			return 0, found, nil
		case c == 0:
			found = append(found, at...)
		}
	}
	if p.flags&btreeLeaf != 0 && bound <= 0 {
		next = p.next
	}
	return next, found, nil
}

// fetch returns the visible tuple that an index entry leads to, if there is one (heap_hot_search_buffer).
func (k *catalog) fetch(ctx context.Context, table pg.RelFileLocator, at heap.TID, least int) (t heapTuple, ok bool, err error) {
	page := make(pg.Page, pg.BlockSize)
	if err := k.src.ReadBlocks(ctx, pg.RelFork{RelFileLocator: table}, at.Block, k.at, page); err != nil {
		return t, false, err
	}
	if !page.Valid() {
		return t, false, fmt.Errorf("catalog %s block %d is damaged", table, at.Block)
	}
	item, replacedBy := at.Item, pg.TransactionID(0)
	for range page.ItemCount() {
		if item == 0 || int(item) > page.ItemCount() {
			return t, false, nil
		}
		id := page.Item(item)
		if id.Flags() == pg.LPRedirect {
			item = pg.OffsetNumber(id.Offset())
			continue
		}
		if id.Flags() != pg.LPNormal {
			return t, false, nil
		}
		if t, err = k.tuple(ctx, page, item, least); err != nil {
			return t, false, fmt.Errorf("catalog %s block %d item %d: %w", table, at.Block, item, err)
		}
		t.block = at.Block
		switch {
		case replacedBy != 0 && t.Xmin() != replacedBy: // of another row, which has taken the place
			return t, false, nil
		case t.visible:
			return t, true, nil
		case t.Infomask2()&heap.HotUpdated == 0:
			return t, false, nil
		default:
			item, replacedBy = t.Ctid().Item, t.Xmax()
		}
	}
	return t, false, nil
}

// lookup calls fn for the visible rows of a catalog that an index of it finds.
func (k *catalog) lookup(ctx context.Context, table, index pg.RelFileLocator, order keyOrder, least int, fn func(heapTuple)) error {
	found, _, err := k.search(ctx, index, order)
	if err != nil {
		return err
	}
	for _, at := range found {
		t, ok, err := k.fetch(ctx, table, at, least)
		if err != nil {
			return err
		}
		if ok {
			fn(t)
		}
	}
	return nil
}

// byOids orders an index whose columns are OIDs or other numbers of 32 bits.
func byOids(sought ...pg.Oid) keyOrder {
	return func(key []byte, columns int) int {
		for i, want := range sought {
			if i == columns || len(key) < 4*(i+1) {
				return -1
			}
			if have := binary.LittleEndian.Uint32(key[4*i:]); have < want {
				return -1
			} else if have > want {
				return 1
			}
		}
		return 0
	}
}
