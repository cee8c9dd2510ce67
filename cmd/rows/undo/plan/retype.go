package plan

import (
	"slices"

	"everpage/cmd/internal/session"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/schema/objects"
)

// This file samples the old values of columns whose types the transactions changed. Package apply uses them to tell
// whether the change lost data, and has to be reverted.

// Retyping is a change of a column's type, with a sample of the values that read differently after it. Where the sample
// misses a loss, the rows that do not fit are conflicts.
type Retyping struct {
	ID     objects.ID
	Column rowchange.Column
	Values []string // as literals
	bytes  int      // about the size of Values
}

// sample adds an old value of column c, until the sample has about maxBytes. c may be a partition's column, so its
// number is looked up by name in the top.
func (t *Observed) sample(top *rowchange.Table, c *rowchange.Column, old []byte) {
	const maxBytes = 1 << 20
	r := t.Retypings[c.Name]
	if r == nil {
		own := elementOrZero(top.Columns, slices.IndexFunc(top.Columns, func(k rowchange.Column) bool { return k.Name == c.Name && !k.Dropped }))
		r = &Retyping{ID: objects.ID{Class: objects.Relations, OID: top.OID, Column: int16(own.Number)}, Column: *c}
		t.Retypings[c.Name] = r
	}
	if r.bytes < maxBytes {
		r.Values, r.bytes = append(r.Values, session.Literal(string(old))), r.bytes+len(old)+4
	}
}
