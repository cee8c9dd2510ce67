package rowhistory

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/rows/tabledef"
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
func (s catalogScan) setShapes(ctx context.Context, columns []column) {
	if !slices.ContainsFunc(columns, func(c column) bool { return c.Type >= pg.FirstNormalOid }) {
		return
	}
	parts, entries := map[pg.Oid][]pg.Oid{}, map[pg.Oid][]string{} // by type
	rowTypes, attributes := map[pg.Oid]pg.Oid{}, map[pg.Oid][]int16{}
	var typ, part, element, relation, multirange, labelOid pg.Oid
	var label string
	var number int16
	var dropped bool
	oid := tabledef.Int[pg.Oid]
	s.Each(ctx, pgType, tabledef.Fields{"oid": oid(&typ), "typbasetype": oid(&part), "typelem": oid(&element), "typrelid": oid(&relation)}, func() {
		parts[typ], rowTypes[relation] = []pg.Oid{part, element}, typ
	})
	s.Each(ctx, pgRange, tabledef.Fields{"rngtypid": oid(&typ), "rngmultitypid": oid(&multirange), "rngsubtype": oid(&part)}, func() {
		parts[typ], parts[multirange] = []pg.Oid{part}, []pg.Oid{part}
	})
	s.Each(ctx, pgEnum, tabledef.Fields{"enumtypid": oid(&typ), "oid": oid(&labelOid), "enumlabel": tabledef.Name(&label)}, func() {
		entries[typ] = append(entries[typ], fmt.Sprintf("label %d %s", labelOid, label))
	})
	fields := tabledef.Fields{"attrelid": oid(&relation), "attnum": tabledef.Int(&number), "atttypid": oid(&part), "attisdropped": tabledef.Bool(&dropped)}
	s.Each(ctx, pgAttribute, fields, func() {
		if typ := rowTypes[relation]; number > 0 && !dropped {
			parts[typ], attributes[typ] = append(parts[typ], part), append(attributes[typ], number)
		}
	})
	for i := range columns {
		c, seen := &columns[i], map[pg.Oid]bool{}
		for todo := []pg.Oid{c.Type}; len(todo) > 0; todo = todo[1:] {
			if typ := todo[0]; typ >= pg.FirstNormalOid && !seen[typ] {
				seen[typ], todo = true, append(todo, parts[typ]...)
				slices.Sort(attributes[typ])
				c.shape = append(append(c.shape, entries[typ]...), fmt.Sprintf("type %d %d", typ, attributes[typ]))
			}
		}
		slices.Sort(c.shape)
	}
}
