package tabledef

import (
	"bytes"
	"context"
	"encoding/binary"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file reads any system catalog row by row. Columns are found by name, so that one caller serves all major versions.

// Scanner decodes the rows of system catalogs into variables. After its first error, its methods do nothing.
type Scanner struct {
	reader  *pgcatalog.Reader
	stamped bool // caches a positive answer of hasStamp
	Err     error
}

// Open opens the shared catalogs and, unless db is zero, those of that database.
func Open(ctx context.Context, src pgcatalog.Source, at pg.LSN, db pg.Oid) *Scanner {
	reader, err := pgcatalog.OpenReader(ctx, src, at, db)
	return &Scanner{reader: reader, Err: err}
}

// Fields maps the names of a catalog's columns to the functions that store their values, such as Int(&row.oid).
type Fields map[string]func(value []byte)

// Each sets the fields and calls fn for each visible row of a catalog.
//
// For example, this collects the names in pg_class:
//
//	var name string
//	s.Each(ctx, pgClass, Fields{"relname": Name(&name)}, func() { names = append(names, name) })
func (s *Scanner) Each(ctx context.Context, catalog pg.Oid, fields Fields, fn func()) {
	if s.Err != nil {
		return
	}
	var names []string
	var setters []func([]byte)
	for name, set := range fields {
		names, setters = append(names, name), append(setters, set)
	}
	s.Err = s.reader.Scan(ctx, catalog, names, func(values [][]byte) error {
		for i, v := range values {
			setters[i](v)
		}
		fn()
		return s.Err
	})
}

// Int stores a "char", a smallint or an oid.
func Int[T byte | int16 | pg.Oid](to *T) func([]byte) {
	return func(v []byte) {
		var b [4]byte
		copy(b[:], v)
		*to = T(binary.LittleEndian.Uint32(b[:]))
	}
}

// Bool stores a boolean.
func Bool(to *bool) func([]byte) { return func(v []byte) { *to = len(v) > 0 && v[0] != 0 } }

// Name stores a name.
func Name(to *string) func([]byte) {
	return func(v []byte) {
		name, _, _ := bytes.Cut(v, []byte{0})
		*to = string(name)
	}
}

// Elements returns the data of a one-dimensional array without NULLs, which has no varlena header.
func Elements(array []byte) []byte {
	const header = 20 // five words: dimensions, data offset, element type, length and lower bound
	return array[min(header, len(array)):]
}

// Numbers stores an array of column numbers.
func Numbers(to *[]int16) func([]byte) { return vector(to, 2) }

// vector stores an int2vector or an oidvector, whose elements have the given size.
func vector[T int16 | pg.Oid](to *[]T, size int) func([]byte) {
	return func(v []byte) {
		*to = make([]T, len(Elements(v))/size)
		for i := range *to {
			Int(&(*to)[i])(Elements(v)[i*size:])
		}
	}
}
