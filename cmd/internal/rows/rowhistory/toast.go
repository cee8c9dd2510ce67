package rowhistory

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// external reports whether a stored value is a TOAST pointer.
func external(c heap.Column, v []byte) bool { return c.Length == heap.Variable && v[0] == 0x01 }

// content returns a stored value that is not NULL, without compression and varlena header.
func content(c heap.Column, v []byte, fetch func(heap.ToastPointer) ([]byte, error)) ([]byte, error) {
	if c.Length != heap.Variable {
		return v, nil
	}
	return heap.Detoast(v, fetch)
}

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
	stored, err := l.values(t.Tuple, len(l.columns))
	if err != nil {
		return nil, err
	}
	fetch := func(p heap.ToastPointer) ([]byte, error) { return r.chunks(ctx, l, p.Value, at) }
	row, fetched := make([][]byte, len(l.source)), map[string][]byte{}
	for i, position := range l.source {
		c, v := l.columns[position].Column, stored[position]
		if v == nil {
			continue
		}
		if external(c, v) {
			row[i] = r.previous[string(v)]
		}
		if row[i] == nil {
			if row[i], err = content(c, v, fetch); err != nil {
				return nil, err
			}
		}
		if external(c, v) {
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
	columns := heap.ToastColumns()
	byID := searchColumn{Column: columns[0], compare: func(_ context.Context, values [][]byte) ([]int, error) {
		orders := make([]int, len(values))
		for i, v := range values {
			orders[i] = cmp.Compare(le.Uint32(v), id)
		}
		return orders, nil
	}}
	_, tids, err := (&btree{reader: r.reader, file: l.toastIndex, columns: []searchColumn{byID}}).leaves(ctx, at)
	if err != nil {
		return nil, err
	}
	chunks := map[uint32][]byte{}
	var page pg.Page
	for i, tid := range tids {
		if i == 0 || tid.Block != tids[i-1].Block {
			page = make(pg.Page, pg.BlockSize)
			if err := r.page(ctx, pageKey(l.toast, tid.Block), at, page); err != nil {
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
		chunk := make([][]byte, len(columns))
		if err := t.Deform(columns, chunk); err != nil {
			return nil, err
		}
		if chunk[0] == nil || chunk[1] == nil || chunk[2] == nil || le.Uint32(chunk[0]) != id {
			return nil, errors.New("a TOAST chunk does not match its index entry")
		}
		if chunks[le.Uint32(chunk[1])], err = heap.Detoast(chunk[2], nil); err != nil {
			return nil, err
		}
	}
	var data []byte
	for _, sequence := range slices.Sorted(maps.Keys(chunks)) {
		data = append(data, chunks[sequence]...)
	}
	return data, nil
}
