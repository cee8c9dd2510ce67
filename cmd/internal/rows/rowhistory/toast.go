package rowhistory

import (
	"cmp"
	"context"
	"errors"

	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// toastReader reads the rows of one period in the order of their commits.
type toastReader struct {
	*reader
	// previous has the external values of the last row by their pointers. An update keeps the pointers of the columns
	// that it does not change.
	previous map[string][]byte
}

// row returns the content of a tuple's columns, in the order of definition.columns. The tuple must be visible at the LSN.
func (r *toastReader) row(ctx context.Context, t *tuple, at pg.LSN) ([][]byte, error) {
	l := t.leaf
	stored, err := l.Values(t.Tuple.Tuple, len(l.Attributes))
	if err != nil {
		return nil, err
	}
	fetch := func(p heap.ToastPointer) ([]byte, error) { return r.chunks(ctx, l, p.Value, at) }
	row, fetched := make([][]byte, len(l.source)), map[string][]byte{}
	for i, position := range l.source {
		c, v := l.Attributes[position].Column, stored[position]
		if v == nil {
			continue
		}
		if c.External(v) {
			row[i] = r.previous[string(v)]
		}
		if row[i] == nil {
			if row[i], err = c.Content(v, fetch); err != nil {
				return nil, err
			}
		}
		if c.External(v) {
			fetched[string(v)] = row[i]
		}
	}
	r.previous = fetched
	return row, nil
}

// chunks joins the chunks of a TOAST value. The caller checks its size.
func (r *toastReader) chunks(ctx context.Context, l *leaf, id pg.Oid, at pg.LSN) ([]byte, error) {
	if l.toastIndex.Rel == 0 {
		return nil, errors.New("the table has no TOAST table with a valid index")
	}
	tids, _, err := mvcc.Index{File: l.toastIndex, Key: []mvcc.KeyColumn{mvcc.OidKey(id)}}.Search(ctx, r.past, at)
	if err != nil {
		return nil, err
	}
	chunks := heap.ToastChunks{}
	var page pg.Page
	for i, tid := range tids {
		if i == 0 || tid.Block != tids[i-1].Block {
			if page, err = mvcc.ReadPage(ctx, r.past, l.toast, tid.Block, at); err != nil {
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
