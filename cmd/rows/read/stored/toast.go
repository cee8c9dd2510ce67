package stored

import (
	"cmp"
	"context"
	"errors"

	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file reads a long value from a TOAST table. The tuple has only the value's ID, under which the TOAST index lists
// its chunks.

// Toast is the files of a TOAST table and of its valid index.
type Toast struct{ Heap, Index pg.RelFileLocator }

// Fetch joins the chunks of a value whose tuple is visible at an LSN. The caller checks its size.
func (f Toast) Fetch(ctx context.Context, src mvcc.History, at pg.LSN, pointer heap.ToastPointer) ([]byte, error) {
	id := pointer.Value
	if f.Index.Rel == 0 {
		return nil, errors.New("the table has no TOAST table with a valid index")
	}
	tids, _, err := mvcc.Index{File: f.Index, Key: []mvcc.KeyColumn{mvcc.OidKey(id)}}.Search(ctx, src, at)
	if err != nil {
		return nil, err
	}
	chunks := heap.ToastChunks{}
	var page pg.Page
	for i, tid := range tids {
		if i == 0 || tid.Block != tids[i-1].Block {
			if page, err = mvcc.ReadPage(ctx, src, f.Heap, tid.Block, at); err != nil {
				return nil, err
			}
		}
		if int(tid.Item) <= page.ItemCount() && page.Item(tid.Item).Flags() == pg.LPDead { // of an earlier value with this ID
			continue
		}
		t, err := heap.TupleAt(page, tid.Item)
		if err != nil {
			return nil, err
		}
		if found, err := chunks.Add(t); err != nil || found != id {
			return nil, cmp.Or(err, errors.New("a TOAST chunk does not match its index entry"))
		}
	}
	return chunks.Join(id), nil
}
