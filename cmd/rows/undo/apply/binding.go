package apply

import (
	"slices"

	"everpage/cmd/rows/change/rowchange"
)

// This file decides which column of a batch belongs to each column of the destination's table. They may differ, because
// of DDL by the transactions or after them. A column succeeds a dropped one if it has its name.

// binding connects a column of the destination with those of a batch.
type binding struct {
	old, new  int  // the batch's columns with its values before and after the transactions; -1 if there is none
	touched   bool // an update changed it
	filled    bool // it succeeds a column that the transactions dropped
	restored  bool // the program adds it
	retyped   bool // its type is not the one that printed the values, whatever its name
	converted bool // its staged values may not fit, and are NULL then
	addBack   bool // Options.AddBack names it
}

func (b binding) known() bool { return b.old >= 0 || b.new >= 0 }

// bind finds each column in the batch by its number. Failing that, it succeeds the vanished column of its name.
func (s *step) bind() {
	former := s.Table.Columns
	numbered := map[int]bool{}
	for _, c := range s.now.columns {
		numbered[c.number] = !s.succeeds()
	}
	vanished := func(name string, added bool) int {
		for _, spelling := range []func(rowchange.Column) string{
			func(f rowchange.Column) string { return f.Name }, func(f rowchange.Column) string { return f.OldName },
		} {
			if i := slices.IndexFunc(former, func(f rowchange.Column) bool { return !numbered[f.Number] && f.Added == added && spelling(f) == name }); i >= 0 {
				return i
			}
		}
		return -1
	}
	for i := range s.now.columns {
		c := &s.now.columns[i]
		c.new = slices.IndexFunc(former, func(f rowchange.Column) bool { return numbered[f.Number] && f.Number == c.number })
		if c.old = c.new; c.new < 0 {
			c.old, c.new = vanished(c.name, false), vanished(c.name, true)
		} else if former[c.new].Added {
			if c.old = vanished(former[c.new].Name, false); c.old < 0 {
				c.old = vanished(c.name, false)
			}
		}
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
		c.touched = element(s.Updated, c.old) || element(s.Updated, c.new)
	}
}

// succeeds reports whether the destination's table only has the name of the batch's.
func (s *step) succeeds() bool { return s.now.oid != formatOID(s.Table.OID) }
