package rowhistory

import (
	"context"
	"fmt"
	"slices"

	"everpage/wal/pg"
)

// shape is what ALTER TYPE can change about the text of stored values: the labels of the enums and the attributes of the
// composite types that a type consists of. It has one entry for each type and each label, in sorted order.
type shape []string

// within reports whether nothing but new enum labels distinguishes a later shape from this one.
func (s shape) within(later shape) bool {
	for _, entry := range s {
		if _, ok := slices.BinarySearch(later, entry); !ok {
			return false
		}
	}
	return true
}

// setShapes sets the shapes of the columns that have user-defined types.
func (s *catalogScan) setShapes(ctx context.Context, columns []column) {
	if !slices.ContainsFunc(columns, func(c column) bool { return c.typ >= pg.FirstNormalOid }) {
		return
	}
	parts, entries := map[pg.Oid][]pg.Oid{}, map[pg.Oid][]string{} // by type
	rowTypes, attributes := map[pg.Oid]pg.Oid{}, map[pg.Oid][]uint16{}
	s.each(ctx, pgType, "oid typbasetype typelem typrelid", func(v [][]byte) {
		typ := le.Uint32(v[0])
		parts[typ], rowTypes[le.Uint32(v[3])] = []pg.Oid{le.Uint32(v[1]), le.Uint32(v[2])}, typ
	})
	s.each(ctx, pgRange, "rngtypid rngmultitypid rngsubtype", func(v [][]byte) {
		parts[le.Uint32(v[0])], parts[le.Uint32(v[1])] = []pg.Oid{le.Uint32(v[2])}, []pg.Oid{le.Uint32(v[2])}
	})
	s.each(ctx, pgEnum, "enumtypid oid enumlabel", func(v [][]byte) {
		typ := le.Uint32(v[0])
		entries[typ] = append(entries[typ], fmt.Sprintf("label %d %s", le.Uint32(v[1]), nameOf(v[2])))
	})
	s.each(ctx, pgAttribute, "attrelid attnum atttypid attisdropped", func(v [][]byte) {
		if typ, number := rowTypes[le.Uint32(v[0])], le.Uint16(v[1]); int16(number) > 0 && v[3][0] == 0 {
			parts[typ], attributes[typ] = append(parts[typ], le.Uint32(v[2])), append(attributes[typ], number)
		}
	})
	for i := range columns {
		c, seen := &columns[i], map[pg.Oid]bool{}
		for todo := []pg.Oid{c.typ}; len(todo) > 0; todo = todo[1:] {
			if typ := todo[0]; typ >= pg.FirstNormalOid && !seen[typ] {
				seen[typ], todo = true, append(todo, parts[typ]...)
				slices.Sort(attributes[typ])
				c.shape = append(append(c.shape, entries[typ]...), fmt.Sprintf("type %d %d", typ, attributes[typ]))
			}
		}
		slices.Sort(c.shape)
	}
}
