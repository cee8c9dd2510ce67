package pgcatalog

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"fmt"

	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// heapTuple is a tuple of a catalog.
type heapTuple struct {
	mvcc.Tuple
	data    []byte
	visible bool
}

func oidAt(d []byte) pg.Oid { return binary.LittleEndian.Uint32(d) }

func nameAt(d []byte) string {
	n, _, _ := bytes.Cut(d[:64], []byte{0})
	return string(n)
}

// decode determines a tuple's visibility. The tuple must have least bytes of data: the columns that the caller reads.
func (k *catalog) decode(ctx context.Context, file pg.RelFileLocator, t mvcc.Tuple, least int) (row heapTuple, err error) {
	row = heapTuple{Tuple: t, data: t.Tuple[t.Hoff():]}
	if len(row.data) < least {
		err = fmt.Errorf("the row is damaged: it has %d bytes of data, expected at least %d", len(row.data), least)
	} else if row.visible, err = k.Visible(ctx, t.Tuple); err == nil {
		return row, nil
	}
	return row, fmt.Errorf("catalog %s block %d item %d: %w", file, t.TID.Block, t.TID.Item, err)
}

// scan calls fn for every tuple of a catalog, visible or not. least is as in decode.
func (k *catalog) scan(ctx context.Context, file pg.RelFileLocator, least int, fn func(heapTuple)) error {
	return mvcc.Scan(ctx, k.Pages, file, k.LSN, func(_, _ pg.BlockNumber, tuples []mvcc.Tuple) error {
		for _, t := range tuples {
			row, err := k.decode(ctx, file, t, least)
			if err != nil {
				return err
			}
			fn(row)
		}
		return nil
	})
}

// scanVisible calls fn for each visible row of a catalog, until it fails.
func (k *catalog) scanVisible(ctx context.Context, file pg.RelFileLocator, least int, fn func(heapTuple) error) error {
	var failed error
	err := k.scan(ctx, file, least, func(t heapTuple) {
		if t.visible && failed == nil {
			failed = fn(t)
		}
	})
	return cmp.Or(failed, err)
}

func index(file pg.RelFileLocator, key ...mvcc.KeyColumn) mvcc.Index {
	return mvcc.Index{File: file, Key: key}
}

// lookup calls fn for the visible rows of a catalog that match an index's key.
func (k *catalog) lookup(ctx context.Context, file pg.RelFileLocator, x mvcc.Index, least int, fn func(heapTuple)) error {
	tids, _, err := x.Search(ctx, k.Pages, k.LSN)
	for _, tid := range tids {
		t, err := k.Fetch(ctx, file, tid)
		if err != nil {
			return fmt.Errorf("catalog %s: %w", file, err)
		} else if t.Tuple == nil {
			continue
		}
		row, err := k.decode(ctx, file, t, least)
		if err != nil {
			return err
		}
		fn(row)
	}
	return err
}
