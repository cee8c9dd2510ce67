package apply

import (
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/trace/conversion"
	"everpage/cmd/rows/undo/plan"
)

// This file decides which column of a batch belongs to each column of the destination's table. They may differ, because
// of DDL by the transactions or after them. A column succeeds a dropped one if it has its name.

// binding connects a column of the destination with those of a batch.
type binding struct {
	oldIndex, newIndex int  // the batch's columns with its values before and after the transactions, or noColumn
	updated            bool // an update changed it
	damaged            bool // the transactions changed it in some row; see plan.Batch.Damaged
	replacesDropped    bool // it succeeds a column that the transactions dropped
	restoredByDDL      bool // the program adds it, or gives it its old type back
	typeOIDChanged     bool // its type is not the one that printed the values, whatever its name
	mayNotFit          bool // its staged values may not fit, and are NULL then
	isCounter          bool // plan.Options.AddBack names it

	stamp rowlife.Stamp    // what its name and type suggest, as of the transactions
	added plan.AddedColumn // zero unless the history has seen it being added
}

// noColumn is the index of a column that the batch does not have.
const noColumn = -1

func (b binding) hasOldValues() bool { return b.oldIndex >= 0 }
func (b binding) hasNewValues() bool { return b.newIndex >= 0 }
func (b binding) inBatch() bool      { return b.hasOldValues() || b.hasNewValues() }

// bind sets the binding of each column. There are four cases:
//
//   - The column is newer than the old rows. It has new values only if the transactions added it.
//   - It continues a column that the transactions kept, and has both values from that.
//   - It succeeds a dropped generated column, and is generated too. PostgreSQL computes it.
//   - It succeeds any other column that the transactions dropped, and is filled with the lost values.
func (s *step) bind() {
	former := s.Table.Columns
	var today []conversion.Column
	for _, c := range s.dest.columns {
		today = append(today, conversion.Column{Number: c.number, Names: []string{c.name}})
	}
	// Origins matches columns by number within one table, and otherwise by name. Existing is the batch's column that
	// the transactions found, and Added one that they added; either may be noColumn.
	sameTable := !s.isSuccessorTable()
	for i, origin := range s.Origins(today, sameTable) {
		c := &s.dest.columns[i]
		c.oldIndex, c.newIndex = origin.Existing, origin.Added
		switch {
		case !c.hasOldValues():
		case !former[c.oldIndex].Dropped:
			c.newIndex = c.oldIndex
		case c.generated && former[c.oldIndex].Generated:
			c.oldIndex = noColumn
		default:
			c.replacesDropped = true
			c.restoredByDDL = !slices.ContainsFunc(s.destBeforeDDL.columns, func(f column) bool { return f.number == c.number })
		}
		if f := elementOrZero(former, c.newIndex); c.initialValue == nil && f.Added && f.Type == c.typ { // a rewrite clears attmissingval
			c.initialValue = f.Missing
		}
		// The history lists added columns by number, which holds only for the table that it saw at its end.
		if s.dest.oid == formatOID(s.Conversion.Today) {
			c.added = s.Conversion.Added[c.number]
		}
		// Initial is what the existing rows got by the history's account. Unlike attmissingval, it survives a rewrite.
		if c.added.Initial.Known {
			c.initialValue = c.added.Initial.Value
		}
		c.updated = elementOrZero(s.Updated, c.oldIndex) || elementOrZero(s.Updated, c.newIndex)
		c.damaged = elementOrZero(s.Damaged, c.oldIndex)
		c.stamp = rowlife.StampOf(s.oldColumn(*c).Name, s.oldColumn(*c).Type)
	}
}

// isSuccessorTable reports whether the destination's table only has the name of the batch's.
func (s *step) isSuccessorTable() bool { return s.dest.oid != formatOID(s.Table.OID) }

// oldColumn returns the batch's column with the old values of c, or the zero column.
func (s *step) oldColumn(c column) rowchange.Column {
	return elementOrZero(s.Table.Columns, c.oldIndex)
}

// newColumn returns the batch's column with the new values of c, or the zero column.
func (s *step) newColumn(c column) rowchange.Column {
	return elementOrZero(s.Table.Columns, c.newIndex)
}
