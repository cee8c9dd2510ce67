package rowchange

import (
	"cmp"
	"context"
	"hash/maphash"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/datadir"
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

// layout says how a table's tuples are stored. It is zero for a table without columns.
type layout struct {
	tabledef.Layout
	key []int16 // the attnums of the primary key
}

// layoutsAt reads pg_attribute and pg_index for some tables of a database.
func layoutsAt(ctx context.Context, m *pageread.Moment, db pg.Oid, tables map[pg.Oid]*Table) (map[pg.Oid]layout, error) {
	s, layouts := tabledef.Open(ctx, datadir.CatalogSource(m.Past), m.LSN, db), map[pg.Oid]layout{}
	for table, l := range s.Layouts(ctx, func(table pg.Oid) bool { return tables[table] != nil }) {
		layouts[table] = layout{Layout: l}
	}
	s.Indexes(ctx, func(x tabledef.Index) {
		if l, ok := layouts[x.Table]; ok && x.Primary {
			layouts[x.Table] = layout{l.Layout, x.Columns}
		}
	})
	return layouts, s.Err
}

// keyDigest is a hash of the stored values of a tuple's primary key, or 0 if it has none.
func (l layout) keyDigest(t heap.Tuple) uint64 {
	if len(l.key) == 0 {
		return 0
	}
	values, err := l.Values(t, len(l.Attributes))
	var h maphash.Hash
	h.SetSeed(digestSeed)
	for _, number := range l.key {
		if err != nil || number < 1 || int(number) > len(values) || values[number-1] == nil {
			return 0
		}
		h.Write(values[number-1]) // a value has a fixed length, or begins with its length
	}
	return h.Sum64()
}

// digest is the same for tuples that differ only in dropped columns, in whether they store a later column's default, or in
// compression.
func (l layout) digest(t heap.Tuple) digest {
	const rawSizeEnd = 6 // of va_rawsize in a TOAST pointer
	values, err := l.Values(t, len(l.Attributes))
	if err != nil {
		return digest{values: maphash.Bytes(digestSeed, t[heap.HeaderSize:])}
	}
	var h maphash.Hash
	var pointers uint64
	h.SetSeed(digestSeed)
	for i, v := range values {
		if a := &l.Attributes[i]; v == nil || a.Hidden {
			continue
		} else if a.External(v) {
			pointers, v = pointers+maphash.Bytes(digestSeed, v), v[:rawSizeEnd]
		} else if content, err := a.Content(v, nil); err == nil {
			v = content
		}
		maphash.WriteComparable(&h, [2]int{i, len(v)})
		h.Write(v)
	}
	return digest{h.Sum64(), pointers}
}
