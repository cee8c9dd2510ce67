package rowtrace

import (
	"bytes"
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/read/tabledef"
)

// This file compares versions in all columns of their relations, including those that the traced table did not have yet.
//
// An attribute is a column of the relation in one epoch. Its index is its attnum - 1, and it is Hidden if it is dropped
// or virtual.

const firstAttribute = 0

// equals reports whether the stored values prove that a later version equals this one, from the attribute at an index on.
// A value whose type has changed must have kept its canonical form. Columns that were added after this version was
// written say nothing about the row, and neither do those that the later one has lost.
func (v version) equals(ctx context.Context, next version, from int) (bool, error) {
	return v.equalsIn(ctx, next, from, v.ColumnCount())
}

// equalsReinserted is equals for a version that was inserted after this one was deleted. It must also have this one's
// values in the columns that other transactions have dropped since Tracer.From: those may be all that tells the two
// rows apart.
func (v version) equalsReinserted(ctx context.Context, next version) (bool, error) {
	olds, err := v.stored(ctx)
	if err != nil {
		return false, err
	}
	news, err := next.stored(ctx)
	if err != nil {
		return false, err
	}
	for i, was := range olds {
		b := v.counterpart(&v.definition.Attributes[i], next.epoch)
		// Only a value whose column has been dropped, and which the later version lacks, needs a decision here.
		if was == nil || b == nil || !b.Hidden || news[b.Number-1] != nil {
			continue
		}
		droppedBefore, err := v.beganWithout(ctx, i)
		if err != nil {
			return false, err
		}
		droppedBySelected := slices.ContainsFunc(v.table.Columns, func(c rowchange.Column) bool { return c.Dropped && c.Number == i+1 })
		if !droppedBefore && !droppedBySelected {
			return false, nil
		}
	}
	return v.equals(ctx, next, firstAttribute)
}

// beganWithout reports whether the attribute at an index was dropped already when the epoch's span began.
func (e *epoch) beganWithout(ctx context.Context, index int) (bool, error) {
	if e.initial == nil {
		described, err := e.definitionAt(ctx, min(e.span().After, e.Until))
		if err != nil {
			return false, err
		}
		e.initial = described.Table
	}
	return index < len(e.initial.Attributes) && e.initial.Attributes[index].Hidden, nil
}

// equalsIn compares the attributes with the indexes in [from, to), whenever they were added.
func (v version) equalsIn(ctx context.Context, next version, from, to int) (bool, error) {
	if from >= to {
		return true, nil
	}
	olds, err := v.stored(ctx)
	if err != nil {
		return false, err
	}
	news, err := next.stored(ctx)
	if err != nil {
		return false, err
	}
	for i := from; i < min(to, len(olds)); i++ {
		a := &v.definition.Attributes[i]
		b := v.counterpart(a, next.epoch)
		if b == nil {
			continue
		}
		was, is := olds[i], news[b.Number-1]
		if a.Hidden || b.Hidden { // the type is no longer known, and a write after the drop stores NULL
			if is != nil && !bytes.Equal(was, is) {
				return false, nil
			}
			continue
		}
		if equal, err := (value{v, a, was}).equals(ctx, value{next, b, is}); err != nil || !equal {
			return false, err
		}
	}
	return true, nil
}

// firstAdded returns the index of the first attribute after those that the traced table has.
// e.attributes has the attribute for each of that table's columns, or nil if this epoch lacks it.
func (e *epoch) firstAdded() (index int) {
	for _, a := range e.attributes {
		if a != nil {
			index = max(index, a.Number)
		}
	}
	return index
}

// counterpart returns the attribute of a later epoch that continues one of this epoch, or nil.
func (e *epoch) counterpart(a *tabledef.Attribute, later *epoch) *tabledef.Attribute {
	list := later.definition.Attributes
	i := slices.IndexFunc(list, func(b tabledef.Attribute) bool {
		if e.relation.Oid == later.relation.Oid {
			return b.Number == a.Number
		}
		return b.Name == a.Name && !b.Hidden
	})
	if i < 0 {
		return nil
	}
	return &list[i]
}

// value is what a version stores for an attribute.
type value struct {
	version   version
	attribute *tabledef.Attribute
	stored    []byte
}

// equals compares two values, whatever their compression and storage. Equal bytes, a NULL, or different sizes of two
// TOASTed values decide at once. Otherwise both are detoasted and compared in canonical form, in which the integer 7
// equals the bigint 7 and the text '7'.
func (v value) equals(ctx context.Context, other value) (bool, error) {
	a, b := v.attribute, other.attribute
	switch {
	case bytes.Equal(v.stored, other.stored):
		return true, nil
	case v.stored == nil, other.stored == nil:
		return false, nil
	case a.External(v.stored) && b.External(other.stored) && !bytes.Equal(tabledef.RawSize(v.stored), tabledef.RawSize(other.stored)):
		return false, nil
	}
	was, err := a.Content(v.stored, v.version.fetcher(ctx))
	if err != nil {
		return false, err
	}
	is, err := b.Content(other.stored, other.version.fetcher(ctx))
	if err != nil {
		return false, err
	}
	return bytes.Equal(a.Canonical(was), b.Canonical(is)), nil
}
