package pgcatalog

import (
	"context"
	"encoding/binary"
	"slices"

	"everpage/wal/pg"
)

const (
	oidCollationC     pg.Oid = 950
	oidCollationPOSIX pg.Oid = 951

	oidPgPartitionedTable pg.Oid = 3350

	maxIndexColumns = 32 // INDEX_MAX_KEYS
)

// Sorts reports whether a database has an index whose order may depend on the operating system's collations: one with a
// collation other than C and POSIX, or on a container type whose elements may have one. Uncommitted and dropped indexes
// count too, since COMMIT PREPARED may follow. There are false positives, but no false negatives. The key of a table
// that is partitioned by range counts as an index, and so does any expression or predicate of an index.
func Sorts(ctx context.Context, src Source, at pg.LSN, db pg.Oid) (sorts bool, err error) {
	c, err := src.Cluster(ctx, at)
	if err != nil {
		return false, err
	}
	k, err := openCatalog(src, at, c, db)
	if err != nil {
		return false, err
	}
	loc, err := k.locate(ctx, oidPgIndex)
	if err != nil {
		return false, err
	}
	scanning, enough := context.WithCancel(ctx)
	defer enough()
	classes := map[pg.Oid]bool{}
	err = k.scan(scanning, loc, indexVectors, func(t heapTuple) {
		if !sorts && !byBytes(t.data, indexKey, classes) {
			sorts = true
			enough()
		}
	})
	if sorts {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	if loc, err = k.locate(ctx, oidPgPartitionedTable); err != nil {
		return false, err
	}
	err = k.scan(ctx, loc, partitionKey.start, func(t heapTuple) {
		if t.data[partitionStrategy] == 'r' && !byBytes(t.data, partitionKey, classes) {
			sorts = true
		}
	})
	if err != nil || sorts || len(classes) == 0 {
		return sorts, err
	}
	if loc, err = k.locate(ctx, oidPgOpclass); err != nil {
		return false, err
	}
	return sorts, k.scan(ctx, loc, opclassType+4, func(t heapTuple) {
		sorts = sorts || (classes[oidAt(t.data)] && slices.Contains(ofParts, oidAt(t.data[opclassType:])))
	})
}

// ofParts are the types of operator classes that compare values part by part: anyarray, record, anyrange, anymultirange and jsonb. pg_index does not name the collations of the parts.
var ofParts = []pg.Oid{2277, 2249, 3831, 4537, 3802}

const (
	opclassType = 84    // where a row of pg_opclass has opcintype
	firstGenbki = 10000 // FirstGenbkiObjectId: no operator class with a lower number compares parts
)

// Where a row of pg_index has indkey, whose values take two bytes, and indcollation and indclass behind it. All are arrays with a header of their own (int2vector, oidvector).
const (
	indexVectors = 24
	vectorHeader = 24
	vectorLength = 16 // in the header
)

const partitionStrategy = 4 // where a row of pg_partitioned_table has partstrat

// keyLayout says where a row has the three vectors of a key, and which of them has the operator classes.
type keyLayout struct{ start, classes int }

var (
	indexKey     = keyLayout{start: indexVectors, classes: 2}
	partitionKey = keyLayout{start: 12, classes: 1}
)

// byBytes tells whether all collations of a key are C, POSIX or none. It notes the operator classes that may compare parts.
func byBytes(row []byte, key keyLayout, classes map[pg.Oid]bool) bool {
	le := binary.LittleEndian
	rest := row[key.start:]
	for vector, size := range []int{2, 4, 4} {
		if len(rest) < vectorHeader {
			return false
		}
		n := int(le.Uint32(rest[vectorLength:]))
		if end := vectorHeader + size*n; n > maxIndexColumns || len(rest) < end || le.Uint32(rest) != uint32(end)<<2 {
			return false // it is damaged, or of a release that is not known
		} else if size == 2 {
			rest = rest[min((end+3)&^3, len(rest)):]
			continue
		}
		for i := range n {
			switch oid := le.Uint32(rest[vectorHeader+size*i:]); {
			case vector == key.classes && oid >= firstGenbki && oidAt(row) >= pg.FirstNormalOid:
				classes[oid] = true
			case vector == key.classes, oid == 0, oid == oidCollationC, oid == oidCollationPOSIX:
			default:
				return false
			}
		}
		rest = rest[vectorHeader+size*n:]
	}
	if key == indexKey { // indoption is last, unless there are expressions or a predicate, which may compare text
		return len(rest) >= vectorHeader && int(le.Uint32(rest)>>2) == len(rest)
	}
	return true
}
