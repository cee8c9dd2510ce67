package pgcatalog

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// heapTuple is a tuple of a catalog and its position.
type heapTuple struct {
	heap.Tuple
	block   pg.BlockNumber
	item    pg.OffsetNumber
	offset  int // of data in the page
	data    []byte
	visible bool
}

func oidAt(d []byte) pg.Oid { return binary.LittleEndian.Uint32(d) }

func nameAt(d []byte) string {
	n, _, _ := bytes.Cut(d[:64], []byte{0})
	return string(n)
}

// scanBlocks are read by one call.
const scanBlocks = 64

// scan calls fn for every tuple of a heap that has at least least bytes of data, which those of its columns that are read take.
func (k *catalog) scan(ctx context.Context, loc pg.RelFileLocator, least int, fn func(heapTuple)) error {
	blocks, err := k.src.Blocks(ctx, pg.RelFork{RelFileLocator: loc}, k.at)
	if err != nil {
		return err
	}
	buf := make([]byte, min(blocks, scanBlocks)*pg.BlockSize)
	for first := pg.BlockNumber(0); first < blocks; first += scanBlocks {
		some := buf[:min(blocks-first, scanBlocks)*pg.BlockSize]
		if err := k.src.ReadBlocks(ctx, pg.RelFork{RelFileLocator: loc}, first, k.at, some); err != nil {
			return err
		}
		for i := 0; i < len(some); i += pg.BlockSize {
			if err := k.tuples(ctx, loc, first+pg.BlockNumber(i/pg.BlockSize), some[i:i+pg.BlockSize], least, fn); err != nil {
				return err
			}
		}
	}
	return nil
}

// tuples calls fn for every tuple of a page.
func (k *catalog) tuples(ctx context.Context, loc pg.RelFileLocator, block pg.BlockNumber, page pg.Page, least int, fn func(heapTuple)) error {
	if !page.Valid() {
		return fmt.Errorf("catalog %s block %d is damaged", loc, block)
	}
	for i := range page.ItemCount() {
		item := pg.OffsetNumber(i + 1)
		if page.Item(item).Flags() != pg.LPNormal {
			continue
		}
		t, err := k.tuple(ctx, page, item, least)
		if err != nil {
			return fmt.Errorf("catalog %s block %d item %d: %w", loc, block, item, err)
		}
		t.block = block
		fn(t)
	}
	return nil
}

// tuple reads the tuple of a normal line pointer.
func (k *catalog) tuple(ctx context.Context, page pg.Page, item pg.OffsetNumber, least int) (t heapTuple, err error) {
	if t.Tuple, err = heap.TupleAt(page, item); err != nil {
		return t, err
	}
	if t.data, err = t.Data(); err != nil {
		return t, err
	}
	if len(t.data) < least {
		return t, fmt.Errorf("the row is damaged: it has %d bytes of data, expected at least %d", len(t.data), least)
	}
	t.item, t.offset = item, page.Item(item).Offset()+int(t.Hoff())
	committed := k.committed(ctx)
	if inserted, err := t.Inserted(committed); err != nil || !inserted {
		return t, err
	}
	deleted, err := t.Deleted(committed)
	t.visible = !deleted
	return t, err
}

// committed returns a function that looks a transaction up in pg_xact. A subtransaction that is only sub-committed has
// no committed parent (TransactionIdDidCommit), since a commit is written to the whole tree at once.
func (k *catalog) committed(ctx context.Context) func(pg.TransactionID) (bool, error) {
	return func(xid pg.TransactionID) (bool, error) {
		if xid < pg.FirstNormalXID {
			return xid != 0, nil
		}
		if by, ok := k.committedBy[xid]; ok && by <= k.at {
			return true, nil
		}
		n := xid / pg.XactsPerPage
		page, ok := k.clog[n]
		if !ok {
			page = make(pg.Page, pg.BlockSize)
			key := pg.SLRUPage(pg.Xact, n)
			if err := k.src.ReadBlocks(ctx, key.RelFork, key.Block, k.at, page); err != nil {
				return false, err
			}
			k.clog[n] = page
		}
		committed := heap.StatusOf(page, xid) == heap.Committed
		if committed && k.committedBy != nil {
			k.committedBy[xid] = k.at
		}
		return committed, nil
	}
}
