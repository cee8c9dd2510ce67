package tabledef

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/wal/pg"
)

// This file tells whether a clone of another time prints a stored value correctly. An enum is stored as an OID and a
// composite value as its fields, so the text of the same bytes changes when a label is renamed or an attribute is
// dropped.

// Shape is what ALTER TYPE can change about the text of stored values: the labels of the enums and the attributes of the
// composite types that a type consists of. It has one entry for each type and each label, in sorted order.
type Shape []string

// Within reports whether nothing but new enum labels distinguishes a later shape from this one.
func (s Shape) Within(later Shape) bool {
	for _, entry := range s {
		if _, ok := slices.BinarySearch(later, entry); !ok {
			return false
		}
	}
	return true
}

// ReusesLabel reports whether a label was renamed, and another value has got its name in a later shape.
func (s Shape) ReusesLabel(later Shape) bool {
	taken := later.labelsNotIn(s)
	return slices.ContainsFunc(s.labelsNotIn(later), func(name string) bool { return slices.Contains(taken, name) })
}

// Labels returns the labels of all enums, in sorted order.
func (s Shape) Labels() []string { return slices.Sorted(slices.Values(s.labelsNotIn(nil))) }

// labelsNotIn returns the labels of the values that another shape lacks, or has under other names.
func (s Shape) labelsNotIn(other Shape) (names []string) {
	for _, entry := range s {
		words := strings.SplitN(entry, " ", 3) // the kind, the OID and the rest
		if _, kept := slices.BinarySearch(other, entry); !kept && words[0] == "label" {
			names = append(names, words[2])
		}
	}
	return names
}

// Shapes returns a function that gives the shape of a type. That of a built-in or nonexistent type is empty.
//
// It reads the parts of every type once: a domain's base type, an array's element, a range's subtype and a composite
// type's attributes. The function walks those parts, and collects entries such as "label 16390 red" for an enum's
// label, and "type 16400 [1 3]" for a composite type whose second attribute was dropped.
func (s *Scanner) Shapes(ctx context.Context) func(pg.Oid) Shape {
	const pgType, pgEnum, pgRange = 1247, 3501, 3541
	parts, entries := map[pg.Oid][]pg.Oid{}, map[pg.Oid][]string{} // by type
	rowTypes, attributes := map[pg.Oid]pg.Oid{}, map[pg.Oid][]int16{}
	var typ, part, element, relation, multirange, labelOid pg.Oid
	var label string
	var number int16
	var dropped bool
	oid := Int[pg.Oid]
	s.Each(ctx, pgType, Fields{"oid": oid(&typ), "typbasetype": oid(&part), "typelem": oid(&element), "typrelid": oid(&relation)}, func() {
		parts[typ], rowTypes[relation] = []pg.Oid{part, element}, typ
	})
	s.Each(ctx, pgRange, Fields{"rngtypid": oid(&typ), "rngmultitypid": oid(&multirange), "rngsubtype": oid(&part)}, func() {
		parts[typ], parts[multirange] = []pg.Oid{part}, []pg.Oid{part}
	})
	s.Each(ctx, pgEnum, Fields{"enumtypid": oid(&typ), "oid": oid(&labelOid), "enumlabel": Name(&label)}, func() {
		entries[typ] = append(entries[typ], fmt.Sprintf("label %d %s", labelOid, label))
	})
	fields := Fields{"attrelid": oid(&relation), "attnum": Int(&number), "atttypid": oid(&part), "attisdropped": Bool(&dropped)}
	s.Each(ctx, pgAttribute, fields, func() {
		if typ := rowTypes[relation]; number > 0 && !dropped {
			parts[typ], attributes[typ] = append(parts[typ], part), append(attributes[typ], number)
		}
	})
	return func(whole pg.Oid) (shape Shape) {
		seen := map[pg.Oid]bool{}
		for todo := []pg.Oid{whole}; len(todo) > 0; todo = todo[1:] {
			if typ := todo[0]; typ >= pg.FirstNormalOid && !seen[typ] && parts[typ] != nil {
				seen[typ], todo = true, append(todo, parts[typ]...)
				slices.Sort(attributes[typ])
				shape = append(append(shape, entries[typ]...), fmt.Sprintf("type %d %d", typ, attributes[typ]))
			}
		}
		slices.Sort(shape)
		return shape
	}
}
