package blocking

import (
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
)

// This file finds the transactions that block each other by writing the same row.
//
// Transactions are visited from the newest to the oldest. Each asks whether its write is blocked, and calls keep if it
// stays. A row's values are texts, one for each column.

// sharedRow is a row with several writes. It records what the transactions that stay have done to it.
type sharedRow struct {
	counters    []int // the columns that a merge reverts whatever was written to them
	written     bool  // a write of the row stays
	unmergeable bool  // not even a merge can revert an earlier write
	overwritten []int // the columns that such writes changed, apart from counters
}

// rowWrite is one transaction's write of a sharedRow. Columns are indexes in rowchange.Table.Columns.
type rowWrite struct {
	row     *sharedRow
	kind    rowchange.Kind
	changed []int // the columns that an update changed, apart from generated ones
}

func newSharedRow(f *Findings, table *rowchange.Table) *sharedRow {
	row := &sharedRow{}
	top := table.Top()
	for _, counter := range f.Counters {
		if counter.Table == top.OID {
			isCounter := func(c rowchange.Column) bool { return c.Number == counter.Columns[0] }
			row.counters = append(row.counters, slices.IndexFunc(top.Columns, isCounter))
		}
	}
	return row
}

// compare returns what a write does that leads from one version of a row to another. Either may be nil.
func compare(table *rowchange.Table, before, after [][]byte) rowWrite {
	switch {
	case before == nil:
		return rowWrite{kind: rowchange.Insert}
	case after == nil:
		return rowWrite{kind: rowchange.Delete}
	}
	w := rowWrite{kind: rowchange.Update}
	for i := range min(len(table.Columns), len(before), len(after)) {
		if !table.Columns[i].Generated && !rowout.Equal(before[i], after[i]) {
			w.changed = append(w.changed, i)
		}
	}
	return w
}

func (w rowWrite) changesNothing() bool { return w.kind == rowchange.Update && len(w.changed) == 0 }

// keep records that the write stays. An update that changed no value may have been meant for any column.
func (w rowWrite) keep() {
	r := w.row
	r.written = true
	r.unmergeable = r.unmergeable || w.kind == rowchange.Delete || w.changesNothing()
	for _, column := range w.changed {
		if !slices.Contains(r.overwritten, column) && !slices.Contains(r.counters, column) {
			r.overwritten = append(r.overwritten, column)
		}
	}
}

// blocked reports whether the later writes that stay keep this one from being reverted. Without a merge, any of them
// does. A merge needs an update of which no column has been overwritten, in a row that can be merged.
func (w rowWrite) blocked(merge bool) bool {
	r := w.row
	if !r.written || w.changesNothing() {
		return false
	}
	overwritten := slices.ContainsFunc(w.changed, func(column int) bool { return slices.Contains(r.overwritten, column) })
	return !merge || w.kind != rowchange.Update || r.unmergeable || overwritten
}
