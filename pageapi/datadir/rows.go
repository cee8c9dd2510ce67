package datadir

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"everpage/wal"
	"everpage/wal/pg"
)

// CatalogReader reads any column of the system catalogs by name, without a server. It is not safe for concurrent use.
type CatalogReader struct {
	local, shared *catalog // local is nil if only the shared catalogs are open
	layouts       layouts
}

// attribute describes how a column is stored.
type attribute struct {
	name          string
	length, align int // the length is negative if it varies
}

// layouts are the columns of the system catalogs, in order.
type layouts map[pg.Oid][]attribute

// knownLayouts caches them by major version, within which they do not change.
var knownLayouts sync.Map

const oidPgAttribute pg.Oid = 1249

// OpenCatalogs opens the shared catalogs and, unless db is zero, those of that database.
func OpenCatalogs(ctx context.Context, src Catalogs, at pg.LSN, db pg.Oid) (*CatalogReader, error) {
	c, err := src.Cluster(ctx, at)
	if err != nil {
		return nil, err
	}
	r := &CatalogReader{}
	if r.shared, err = openShared(src, at, c); err != nil {
		return nil, err
	}
	if db != 0 {
		if r.local, err = openCatalog(src, at, c, db, sized(src, at)); err != nil {
			return nil, err
		}
	}
	if known, ok := knownLayouts.Load(c.Control.Major); ok {
		r.layouts = known.(layouts)
		return r, nil
	}
	err = errors.New("there is no database")
	for _, d := range c.Databases { // the first one that is not being created or dropped
		var k *catalog
		if k, err = openCatalog(src, at, c, d.DB, sized(src, at)); err != nil {
			continue
		}
		if r.layouts, err = k.layouts(ctx); err == nil {
			knownLayouts.Store(c.Control.Major, r.layouts)
			return r, nil
		}
	}
	return nil, fmt.Errorf("could not read pg_attribute: %w", err)
}

// Major is the major version of the catalogs.
func (r *CatalogReader) Major() pg.Major { return r.shared.major }

// layouts reads pg_attribute. Only the position of attlen, which attnum follows, must be known: the rows that describe
// pg_attribute itself give that of attalign.
func (k *catalog) layouts(ctx context.Context) (layouts, error) {
	le, attlen := binary.LittleEndian, 72
	if k.major < 16 { // attstattarget comes first
		attlen = 76
	}
	rows := map[pg.Oid]map[int][]byte{}
	err := k.scan(ctx, k.mapped(oidPgAttribute), attlen+4, func(t heapTuple) {
		rel, number := oidAt(t.data), int(int16(le.Uint16(t.data[attlen+2:])))
		if t.visible && rel < firstGenbki && number > 0 {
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
		for number := 1; number <= len(columns); number++ {
			row := columns[number]
			if len(row) <= attalign {
				return nil, fmt.Errorf("pg_attribute lacks column %d of catalog %d", number, rel)
			}
			align := map[byte]int{'s': 2, 'i': 4, 'd': 8}[row[attalign]]
			out[rel] = append(out[rel], attribute{nameAt(row[4:]), length(row), max(align, 1)})
		}
	}
	return out, nil
}

func alignUp(offset, to int) int { return (offset + to - 1) / to * to }

// fileOf finds a catalog or its TOAST table.
func (r *CatalogReader) fileOf(ctx context.Context, rel pg.Oid) (pg.RelFileLocator, error) {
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
// without a varlena header; NULL is nil. The values are valid during the call.
func (r *CatalogReader) Scan(ctx context.Context, rel pg.Oid, columns []string, fn func(values [][]byte) error) error {
	layout := r.layouts[rel]
	positions := make([]int, len(columns))
	for i, name := range columns {
		if positions[i] = slices.IndexFunc(layout, func(a attribute) bool { return a.name == name }); positions[i] < 0 {
			return fmt.Errorf("catalog %d has no column %s", rel, name)
		}
	}
	layout = layout[:slices.Max(positions)+1]
	stored, values := make([][]byte, len(layout)), make([][]byte, len(columns))
	var toasted toastValues
	return r.visible(ctx, rel, func(t heapTuple) (err error) {
		if err := t.deform(layout, stored); err != nil {
			return err
		}
		for i, at := range positions {
			v := stored[at]
			if v != nil && layout[at].length < 0 {
				if v[0] == varlenaExternal && toasted == nil {
					if toasted, err = r.readToast(ctx, oidAt(v[14:])); err != nil {
						return err
					}
				}
				if v, err = toasted.detoast(v); err != nil {
					return fmt.Errorf("column %s: %w", columns[i], err)
				}
			}
			values[i] = v
		}
		return fn(values)
	})
}

func (r *CatalogReader) visible(ctx context.Context, rel pg.Oid, fn func(heapTuple) error) error {
	file, err := r.fileOf(ctx, rel)
	if err != nil {
		return err
	}
	var failed error
	err = r.shared.scan(ctx, file, 0, func(t heapTuple) {
		if t.visible && failed == nil {
			failed = fn(t)
		}
	})
	if failed != nil {
		return fmt.Errorf("catalog %d: %w", rel, failed)
	}
	return err
}

// The header of a value that is stored in a TOAST table, and the size of its pointer (varatt.h).
const (
	varlenaExternal  = 0x01
	toastPointerSize = 18
)

var errDamagedRow = errors.New("a row is damaged")

// deform splits a tuple into its first columns (heap_deform_tuple). Values of varying length keep their headers.
func (t heapTuple) deform(layout []attribute, values [][]byte) error {
	offset := 0
	for i, a := range layout {
		if values[i] = nil; !t.has(i) {
			continue
		}
		if a.length > 0 || offset < len(t.data) && t.data[offset] == 0 { // a short header is not aligned
			offset = alignUp(offset, a.align)
		}
		rest, size := t.data[min(offset, len(t.data)):], a.length
		switch {
		case size > 0 || len(rest) == 0:
		case rest[0] == varlenaExternal:
			size = toastPointerSize
		case rest[0]&1 == 1:
			size = int(rest[0] >> 1)
		case len(rest) >= 4 && binary.LittleEndian.Uint32(rest)>>2 >= 4:
			size = int(binary.LittleEndian.Uint32(rest) >> 2)
		}
		if size < 1 || size > len(rest) {
			return errDamagedRow
		}
		values[i], offset = rest[:size], offset+size
	}
	return nil
}

// toastValues are the chunks of a TOAST table, by value and sequence number.
type toastValues map[pg.Oid]map[uint32][]byte

func (r *CatalogReader) readToast(ctx context.Context, rel pg.Oid) (toastValues, error) {
	layout := []attribute{{"chunk_id", 4, 4}, {"chunk_seq", 4, 4}, {"chunk_data", -1, 4}}
	all, row := toastValues{}, make([][]byte, len(layout))
	return all, r.visible(ctx, rel, func(t heapTuple) error {
		if err := t.deform(layout, row); err != nil || row[0] == nil || row[1] == nil || row[2] == nil {
			return errDamagedRow
		}
		data, err := toastValues(nil).detoast(row[2])
		id := oidAt(row[0])
		if all[id] == nil {
			all[id] = map[uint32][]byte{}
		}
		all[id][oidAt(row[1])] = slices.Clone(data)
		return err
	})
}

// detoast returns the content of a value of varying length.
func (t toastValues) detoast(v []byte) ([]byte, error) {
	const sizeMask = 1<<30 - 1 // the two bits above name the compression method
	le := binary.LittleEndian
	var packed []byte
	switch {
	case v[0] == varlenaExternal:
		rawSize, storedSize, chunks := le.Uint32(v[2:]), le.Uint32(v[6:])&sizeMask, t[oidAt(v[10:])]
		for _, number := range slices.Sorted(maps.Keys(chunks)) {
			packed = append(packed, chunks[number]...)
		}
		if len(packed) != int(storedSize) {
			return nil, fmt.Errorf("TOAST value %d has %d of %d bytes", oidAt(v[10:]), len(packed), storedSize)
		}
		if storedSize+4 >= rawSize {
			return packed, nil
		}
	case v[0]&1 == 1:
		return v[1:], nil
	case v[0]&3 == 0:
		return v[4:], nil
	default:
		packed = v[4:]
	}
	if len(packed) < 4 || le.Uint32(packed)>>30 > 1 {
		return nil, errDamagedRow
	}
	out := make([]byte, le.Uint32(packed)&sizeMask)
	return out, wal.Decompress([]wal.Compression{wal.PGLZ, wal.LZ4}[le.Uint32(packed)>>30], out, packed[4:])
}
