package pgcatalog

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// Reader reads any column of the system catalogs by name, without a server. It is not safe for concurrent use.
type Reader struct {
	local, shared *catalog // local is nil if only the shared catalogs are open
	layouts       layouts
}

// layout is the columns of a catalog, in order.
type layout struct {
	names   []string
	columns []heap.Column
}

// layouts are those of all system catalogs.
type layouts map[pg.Oid]layout

// knownLayouts caches them by major version, within which they do not change.
var knownLayouts sync.Map

// OpenReader opens the shared catalogs and, unless db is zero, those of that database.
func OpenReader(ctx context.Context, src Source, at pg.LSN, db pg.Oid) (*Reader, error) {
	c, err := src.Cluster(ctx, at)
	if err != nil {
		return nil, err
	}
	r := &Reader{}
	if r.shared, err = openShared(src, at, c); err != nil {
		return nil, err
	}
	if db != 0 {
		if r.local, err = openCatalog(src, at, c, db); err != nil {
			return nil, err
		}
	}
	if known, ok := knownLayouts.Load(c.Major); ok {
		r.layouts = known.(layouts)
		return r, nil
	}
	err = errors.New("no database exists")
	for _, d := range c.Databases { // the first one that is not being created or dropped
		var k *catalog
		if k, err = openCatalog(src, at, c, d.DB); err != nil {
			continue
		}
		if r.layouts, err = k.layouts(ctx, 0); err == nil {
			knownLayouts.Store(c.Major, r.layouts)
			return r, nil
		}
	}
	return nil, fmt.Errorf("could not read pg_attribute: %w", err)
}

// Major returns the major version of the catalogs.
func (r *Reader) Major() pg.Major { return r.shared.Major }

// layouts reads pg_attribute. Only the position of attlen, which attnum follows, must be known: the rows that describe
// pg_attribute itself give that of attalign. The result has the system catalogs and one other table.
func (k *catalog) layouts(ctx context.Context, other pg.Oid) (layouts, error) {
	le, attlen := binary.LittleEndian, 72
	if k.Major < 16 { // attstattarget comes first
		attlen = 76
	}
	rows := map[pg.Oid]map[int][]byte{}
	err := k.scan(ctx, k.mapped(oidPgAttribute), attlen+4, func(t heapTuple) {
		rel, number := oidAt(t.data), int(int16(le.Uint16(t.data[attlen+2:])))
		if t.visible && (rel < firstGenbki || rel == other) && number > 0 {
			if rows[rel] == nil {
				rows[rel] = map[int][]byte{}
			}
			rows[rel][number] = slices.Clone(t.data)
		}
	})
	if err != nil {
		return nil, err
	}
	length := func(row []byte) int { return int(int16(le.Uint16(row[attlen:]))) }
	attalign := 0
	for number := 1; ; number++ {
		row := rows[oidPgAttribute][number]
		if row == nil || length(row) < 1 {
			return nil, errors.New("pg_attribute has no column attalign")
		}
		if attalign = alignUp(attalign, min(length(row), 4)); nameAt(row[4:]) == "attalign" {
			break
		}
		attalign += length(row)
	}
	out := layouts{}
	for rel, columns := range rows {
		var l layout
		for number := 1; number <= len(columns); number++ {
			row := columns[number]
			if len(row) <= attalign {
				return nil, fmt.Errorf("pg_attribute lacks column %d of catalog %d", number, rel)
			}
			l.names = append(l.names, nameAt(row[4:]))
			l.columns = append(l.columns, heap.Column{Length: length(row), Align: heap.Alignment(row[attalign])})
		}
		out[rel] = l
	}
	return out, nil
}

func alignUp(offset, to int) int { return (offset + to - 1) / to * to }

// fileOf finds a catalog or its TOAST table.
func (r *Reader) fileOf(ctx context.Context, rel pg.Oid) (pg.RelFileLocator, error) {
	switch {
	case r.shared.maps[rel] != 0:
		return r.shared.mapped(rel), nil
	case r.local == nil:
		return pg.RelFileLocator{}, fmt.Errorf("catalog %d is not shared", rel)
	case r.local.maps[rel] != 0:
		return r.local.mapped(rel), nil
	}
	return r.local.locate(ctx, rel)
}

// Scan calls fn with the named columns of each visible row of a catalog. A value is in its stored form, but detoasted and
// without a varlena header; NULL is nil. The values are valid during the call. rel may be a catalog of an extension.
func (r *Reader) Scan(ctx context.Context, rel pg.Oid, columns []string, fn func(values [][]byte) error) error {
	layout := r.layouts[rel]
	if rel >= pg.FirstNormalOid && r.local != nil {
		all, err := r.local.layouts(ctx, rel)
		if err != nil {
			return err
		}
		layout = all[rel]
	}
	positions := make([]int, len(columns))
	for i, name := range columns {
		if positions[i] = slices.Index(layout.names, name); positions[i] < 0 {
			return fmt.Errorf("catalog %d has no column %s", rel, name)
		}
	}
	needed := layout.columns[:slices.Max(positions)+1]
	stored, values := make([][]byte, len(needed)), make([][]byte, len(columns))
	toast := map[pg.Oid]heap.ToastChunks{} // a TOAST table is read whole when it is first needed
	fetch := func(p heap.ToastPointer) (_ []byte, err error) {
		if toast[p.Table] == nil {
			toast[p.Table] = heap.ToastChunks{}
			err = r.visible(ctx, p.Table, func(t heapTuple) error {
				_, err := toast[p.Table].Add(t.Tuple.Tuple)
				return err
			})
		}
		return toast[p.Table].Join(p.Value), err
	}
	return r.visible(ctx, rel, func(t heapTuple) (err error) {
		if err := t.Deform(needed, stored); err != nil {
			return err
		}
		for i, at := range positions {
			v := stored[at]
			if v != nil && needed[at].Length == heap.Variable {
				if v, err = heap.Detoast(v, fetch); err != nil {
					return fmt.Errorf("column %s: %w", columns[i], err)
				}
			}
			values[i] = v
		}
		return fn(values)
	})
}

func (r *Reader) visible(ctx context.Context, rel pg.Oid, fn func(heapTuple) error) error {
	file, err := r.fileOf(ctx, rel)
	if err != nil {
		return err
	}
	if err := r.shared.scanVisible(ctx, file, 0, fn); err != nil {
		return fmt.Errorf("catalog %d: %w", rel, err)
	}
	return nil
}
