package rowhistory

import (
	"context"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file reads the values of the row's versions, including those in the TOAST table.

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
	fetch := func(p heap.ToastPointer) ([]byte, error) { return l.toast.Fetch(ctx, r.past, at, p) }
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
