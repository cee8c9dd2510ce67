package rowchange

import (
	"cmp"
	"context"
	"encoding/binary"
	"hash/maphash"

	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// digest is a hash of a tuple's stored values. Tuples whose digests differ only in pointers may have the same values.
type digest struct {
	values   uint64 // of a value in the TOAST table, only its size
	pointers uint64 // to the TOAST table
}

func (d digest) compare(o digest) int {
	return cmp.Or(cmp.Compare(d.values, o.values), cmp.Compare(d.pointers, o.pointers))
}

var digestSeed = maphash.MakeSeed()

// layout says how a table's tuples are stored. Columns are indexed by attnum - 1.
type layout struct {
	columns []heap.Column
	dropped []bool
	key     []int    // the columns of the primary key
	missing [][]byte // the stored values of columns that a tuple is too old to have
}

// layouts reads pg_attribute and pg_index for some tables of a database.
func (m *moment) layouts(ctx context.Context, db pg.Oid, tables map[pg.Oid]*Table) (map[pg.Oid]*layout, error) {
	const arrayHeader = 20 // of an array of one dimension without NULLs, after the varlena header
	r, err := pgcatalog.OpenReader(ctx, datadir.CatalogSource(m.past), m.at.LSN, db)
	if err != nil {
		return nil, err
	}
	le, layouts := binary.LittleEndian, map[pg.Oid]*layout{}
	names := []string{"attrelid", "attnum", "attlen", "attalign", "attisdropped", "attmissingval"}
	err = r.Scan(ctx, pgAttribute, names, func(v [][]byte) error {
		table, i := le.Uint32(v[0]), int(int16(le.Uint16(v[1])))-1
		if tables[table] == nil || i < 0 {
			return nil
		}
		if layouts[table] == nil {
			layouts[table] = &layout{}
		}
		l := layouts[table]
		for len(l.columns) <= i {
			l.columns, l.dropped, l.missing = append(l.columns, heap.Column{}), append(l.dropped, false), append(l.missing, nil)
		}
		l.columns[i], l.dropped[i] = heap.Column{Length: int(int16(le.Uint16(v[2]))), Align: heap.Alignment(v[3][0])}, v[4][0] != 0
		if len(v[5]) > arrayHeader {
			l.missing[i], _, _ = l.columns[i].Read(append([]byte{}, v[5][arrayHeader:]...), 0) // without it, tuples only fail to cancel
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return layouts, r.Scan(ctx, pgIndex, []string{"indrelid", "indisprimary", "indnkeyatts", "indkey"}, func(v [][]byte) error {
		l, count := layouts[le.Uint32(v[0])], int(le.Uint16(v[2]))
		if l != nil && v[1][0] != 0 && len(v[3]) >= arrayHeader+2*count {
			for i := range count {
				l.key = append(l.key, int(le.Uint16(v[3][arrayHeader+2*i:]))-1)
			}
		}
		return nil
	})
}

// keyDigest is a hash of the stored values of a tuple's primary key, or 0 if it has none.
func (l *layout) keyDigest(t heap.Tuple) uint64 {
	if l == nil || len(l.key) == 0 {
		return 0
	}
	values := make([][]byte, len(l.columns))
	if t.Deform(l.columns, values) != nil {
		return 0
	}
	var h maphash.Hash
	h.SetSeed(digestSeed)
	for _, i := range l.key {
		if i < 0 || i >= len(values) || values[i] == nil {
			return 0
		}
		h.Write(values[i]) // a value has a fixed length, or begins with its length
	}
	return h.Sum64()
}

// digest is the same for tuples that differ only in dropped columns, in whether they store a later column's default, or in
// compression. l is nil for a table without columns.
func (l *layout) digest(t heap.Tuple) digest {
	const toastPointer, rawSizeEnd = 0x01, 6 // the first byte of one, and the end of its va_rawsize
	if l == nil {
		return digest{}
	}
	values := make([][]byte, len(l.columns))
	if t.Deform(l.columns, values) != nil {
		return digest{values: maphash.Bytes(digestSeed, t[heap.HeaderSize:])}
	}
	var h maphash.Hash
	var pointers uint64
	h.SetSeed(digestSeed)
	for i, v := range values {
		if i >= t.ColumnCount() {
			v = l.missing[i]
		}
		if v == nil || l.dropped[i] {
			continue
		}
		if l.columns[i].Length == heap.Variable {
			if v[0] == toastPointer && len(v) > rawSizeEnd {
				pointers, v = pointers+maphash.Bytes(digestSeed, v), v[:rawSizeEnd]
			} else if content, err := heap.Detoast(v, nil); err == nil {
				v = content
			}
		}
		maphash.WriteComparable(&h, [2]int{i, len(v)})
		h.Write(v)
	}
	return digest{h.Sum64(), pointers}
}
