package redo

import (
	"encoding/binary"
	"slices"

	"everpage/wal"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// What a transaction removes at once, before it commits, is gone whether it commits or not: a database's files, or a tablespace's directory. Who restores to before
// the commit wants them, so where the removal began is kept beside the commit.

// Removal is the value of a MetaRemoval.
type Removal struct {
	Start pg.LSN // start of the record; nothing is removed at or below it
	XID   pg.TransactionID
	Name  []byte // database name in the server's encoding; nil if not in the record
}

// The steps of a removal, the first part of a MetaRemoval's ID. The second one is the object's OID.
const (
	RemovalMarked     = 0 // a database was marked as invalid (dropdb, since the minor releases of August 2023)
	RemovalDatabase   = 1 // a database's files were removed
	RemovalTablespace = 2 // a tablespace's directory was removed
)

func (c *Changes) addRemoval(rec *wal.Record, step, oid uint32, name []byte) {
	value := make([]byte, 0, 12+len(name)) // rare
	value = binary.LittleEndian.AppendUint64(value, uint64(rec.Start))
	value = binary.LittleEndian.AppendUint32(value, rec.XID)
	c.Meta = append(c.Meta, MetaChange{Kind: MetaRemoval, ID: [2]uint32{step, oid}, Value: append(value, name...)})
}

// DecodeRemoval reads the value of a MetaRemoval. ok is false if it is malformed.
func DecodeRemoval(value []byte) (r Removal, ok bool) {
	if len(value) < 12 {
		return r, false
	}
	return Removal{pg.LSN(binary.LittleEndian.Uint64(value)), binary.LittleEndian.Uint32(value[8:]), slices.Clone(value[12:])}, true
}

// databaseInvalid is DATCONNLIMIT_INVALID_DB.
const databaseInvalid = -2

// databaseMarked adds the removal that a change in place of pg_database begins (dropdb). No other shared catalog is changed in place.
func databaseMarked(rec *wal.Record, ch *Changes) {
	b := rec.Block(0)
	row := b.Data
	if len(row) == 0 && b.HasImage { // which stands for the data
		row = tupleOf(rec.Main, b, ch)
	}
	limit := 80 // of datconnlimit in FormData_pg_database; what comes before has a fixed length
	if rec.Major < 15 {
		limit = 208
	}
	if len(row) < limit+4 || int32(binary.LittleEndian.Uint32(row[limit:])) != databaseInvalid {
		return
	}
	name := row[4:68]
	if end := slices.Index(name, 0); end >= 0 {
		name = name[:end]
	}
	ch.addRemoval(rec, RemovalMarked, binary.LittleEndian.Uint32(row), name)
}

// tupleOf returns from a page image the user data of the tuple whose number offset starts with, or nil.
func tupleOf(offset []byte, b *wal.Block, ch *Changes) []byte {
	page := pg.Page(ch.alloc(pg.BlockSize))
	if err := b.Image.Restore(page, &ch.scratch); err != nil || len(offset) < 2 {
		return nil
	}
	t, err := heap.TupleAt(page, binary.LittleEndian.Uint16(offset))
	if err != nil {
		return nil
	}
	data, _ := t.Data()
	return data
}
