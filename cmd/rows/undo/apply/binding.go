package apply

import (
	"slices"

	"everpage/cmd/rows/trace/conversion"
	"everpage/cmd/rows/undo/plan"
)

// This file decides which column of a batch belongs to each column of the destination's table. They may differ, because
// of DDL by the transactions or after them. A column succeeds a dropped one if it has its name.

// binding connects a column of the destination with those of a batch.
type binding struct {
	old, new  int  // the batch's columns with its values before and after the transactions; -1 if there is none
	touched   bool // an update changed it
	filled    bool // it succeeds a column that the transactions dropped
	restored  bool // the program adds it, or gives it its old type back
	retyped   bool // its type is not the one that printed the values, whatever its name
	converted bool // its staged values may not fit, and are NULL then
	addBack   bool // plan.Options.AddBack names it

	added plan.AddedColumn // zero unless the history has seen it being added
}

func (b binding) known() bool { return b.old >= 0 || b.new >= 0 }

// bind sets the binding of each column. There are four cases:
//
//   - The column is newer than the old rows. It has new values only if the transactions added it.
//   - It continues a column that the transactions kept, and has both values from that.
//   - It succeeds a dropped generated column, and is generated too. PostgreSQL computes it.
//   - It succeeds any other column that the transactions dropped, and is filled with the lost values.
func (s *step) bind() {
	former := s.Table.Columns
	var today []conversion.Column
	for _, c := range s.now.columns {
		today = append(today, conversion.Column{Number: c.number, Names: []string{c.name}})
	}
	// Origins matches columns by number within one table, and otherwise by name. Existing is the batch's column that
	// the transactions found, and Added one that they added; either may be -1.
	for i, origin := range s.Origins(today, !s.succeeds()) {
		c := &s.now.columns[i]
		c.old, c.new = origin.Existing, origin.Added
		switch {
		case c.old < 0:
		case !former[c.old].Dropped:
			c.new = c.old
		case c.generated && former[c.old].Generated:
			c.old = -1
		default:
			c.filled = true
			c.restored = !slices.ContainsFunc(s.found.columns, func(f column) bool { return f.number == c.number })
		}
		if f := element(former, c.new); c.missing == nil && f.Added && f.Type == c.typ { // a rewrite clears attmissingval
			c.missing = f.Missing
		}
		// The history lists added columns by number, which holds only for the table that it saw at its end.
		if s.now.oid == formatOID(s.Conversion.Today) {
			c.added = s.Conversion.Added[c.number]
		}
		// Initial is what the existing rows got by the history's account. Unlike attmissingval, it survives a rewrite.
		if c.added.Initial.Known {
			c.missing = c.added.Initial.Value
		}
		c.touched = element(s.Updated, c.old) || element(s.Updated, c.new)
	}
}

// succeeds reports whether the destination's table only has the name of the batch's.
func (s *step) succeeds() bool { return s.now.oid != formatOID(s.Table.OID) }
