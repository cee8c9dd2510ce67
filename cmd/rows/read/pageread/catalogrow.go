package pageread

import (
	"bytes"
	"encoding/binary"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file decodes single tuples of system catalogs, for callers that read versions which no snapshot shows. The leading
// columns of a catalog have fixed sizes and are never NULL, so each is at a fixed offset.

// OidAt returns the OID at an offset of a catalog row, or 0 if the row is too short.
func OidAt(t heap.Tuple, offset int) pg.Oid {
	if data := DataOf(t); len(data) >= offset+4 {
		return binary.LittleEndian.Uint32(data[offset:])
	}
	return 0
}

// SecondName returns the name that follows the leading OID of a catalog row, such as relname or attname.
func SecondName(t heap.Tuple) string {
	const start, end = 4, 68
	data := DataOf(t)
	if len(data) < end {
		return ""
	}
	name, _, _ := bytes.Cut(data[start:end], []byte{0})
	return string(name)
}

// ClassRow decodes the OID, name, kind, persistence and file of a row of pg_class. The file lacks its database, and its
// tablespace is 0 for the database's default.
func ClassRow(t heap.Tuple, major pg.Major) *pgcatalog.Relation {
	const relfilenode, reltablespace = 88, 92
	relhasindex := 112 // relisshared, relpersistence and relkind follow, one byte each
	if major >= 18 {
		relhasindex += 4 // relallfrozen precedes it
	}
	flags := OidAt(t, relhasindex) // the four bytes as one little-endian word
	return &pgcatalog.Relation{
		Oid: OidAt(t, 0), Name: SecondName(t), Persistence: byte(flags >> 16), Kind: byte(flags >> 24),
		File: pg.RelFileLocator{Spc: OidAt(t, reltablespace), Rel: OidAt(t, relfilenode)},
	}
}
