package blocking

import (
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/wal/pg"
)

// This file counts the changes of the selected transactions. It has no part in deciding which of them stay.

// Tally counts the rows that each transaction changed, so that a report can say what stays.
type Tally map[tallyKey]int64

type tallyKey struct {
	xid   pg.TransactionID
	table *rowchange.Table
	kind  rowchange.Kind
}

// add counts the selected writes of a row, except updates that changed no value. A partition counts as its table.
func (t Tally) add(row rowchange.WrittenRow) {
	for _, w := range row.Writes {
		if write := compare(row.Table, w.Old, w.New); w.Selected && !write.changesNothing() {
			t[tallyKey{w.XID, row.Table.Top(), write.kind}]++
		}
	}
}

// Of sums the changes of some transactions by table. A row counts once for each of them that changed it.
func (t Tally) Of(xids map[pg.TransactionID]bool) (totals []rowout.Total) {
	byName := map[string]*rowout.Total{}
	for key, rows := range t {
		if !xids[key.xid] {
			continue
		}
		name := key.table.String()
		if byName[name] == nil {
			byName[name] = &rowout.Total{Database: key.table.Database, Table: name}
		}
		switch key.kind {
		case rowchange.Insert:
			byName[name].Inserted += rows
		case rowchange.Update:
			byName[name].Updated += rows
		case rowchange.Delete:
			byName[name].Deleted += rows
		}
	}
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		totals = append(totals, *byName[name])
	}
	return totals
}
