package plan

import (
	"io"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file defines a batch: the rows that the undo writes in one table, or in one partitioned table with all its
// partitions. A leaf is a table or partition that stores rows; the top is the table that the batch is named after.

// Batch is the planned rows of one table or partition tree. They are in the plan's temporary file, numbered from 1.
type Batch struct {
	Table                   *rowchange.Table            // the top, with the columns from before and after the transactions
	Leaves                  map[pg.Oid]*rowchange.Table // the tables that held the rows
	partitionsSelectedAlone map[pg.Oid]*rowchange.Table // partitions with inserts or deletes that are selected without their table

	inScope          bool                       // the undo has changes to revert in it, even if they need no write
	lostReplacements map[uint64]lostReplacement // by hashKey

	ReinsertedRows sqlscript.Ranges // the numbers of the updates whose rows were deleted and inserted again on the way

	// HasUntracedKeyChanges says that the transactions gave rows other keys without a trace, so that any deleted row
	// may live on as any inserted one. Undoing only some of those could lose or duplicate rows.
	HasUntracedKeyChanges bool
	// VanishedInserts counts the rows that the transactions inserted, that others wrote or deleted, and that are gone;
	// also those that an earlier undo has updated into deleted ones. They are not in the batch, so if it
	// HasUntracedKeyChanges, its inserts and deletes can no longer all be undone.
	VanishedInserts int64
	// UndoInsertsExplained says that the deleted rows which were not found among the inserts of an earlier undo are
	// known to be absent. Otherwise they may be back already, and are conflicts.
	UndoInsertsExplained bool

	// LikelyCounters has the names of the columns that the history shows counting. It is read only if a merge would
	// leave a number unreverted.
	LikelyCounters []string
	sample         updateSample // the rows in whose history that is looked for

	Conversion Conversion // how the rows fit today's definition of the table

	// For RescueCommand: a transaction before which the table was intact, and its name at that time.
	rescueXID  pg.TransactionID
	formerName string

	Actions            map[Action]int64 // the number of rows with each action
	Updated            []bool           // by column: an update of the batch changes it back
	Damaged            []bool           // by column: the transactions changed it in any row, even one that is undone already
	Rows, SelectedRows int64            // the number of all rows, and of those that Options.Tables selects

	file       io.ReaderAt
	start, end int64 // in the file
}

// tableColumn is a column of one table of a partition tree.
type tableColumn struct {
	table *rowchange.Table
	index int
}

func columnOf(table *rowchange.Table, index int) tableColumn { return tableColumn{table, index} }

// indexIn returns the column's index in another table of the tree, or -1. A partition that the transactions dropped or
// created has missed some of their DDL.
func (t tableColumn) indexIn(other *rowchange.Table) int {
	c := &t.table.Columns[t.index]
	if other == t.table || (len(other.Columns) == len(t.table.Columns) && other.Columns[t.index].Name == c.Name) {
		return t.index
	}
	return slices.IndexFunc(other.Columns, func(o rowchange.Column) bool { return o.Name == c.Name || o.Name == c.OldName })
}

// noteDamage adds the columns that the transactions changed in a row to Damaged. An undo does not revert those that they
// added, and fills dropped ones whatever else was written.
func (b *Batch) noteDamage(r *resolved) {
	leaf := r.change.Table
	for i := range r.trace.Events {
		event := &r.trace.Events[i]
		if !event.Selected {
			continue
		}
		for _, j := range event.Changed {
			column := columnOf(leaf, j).indexIn(b.Table)
			if column >= 0 && !leaf.Columns[j].Added && !leaf.Columns[j].Dropped {
				b.Damaged[column] = true
			}
		}
	}
}

// Has reports whether any row has an action.
func (b *Batch) Has(action Action) bool { return b.Actions[action] > 0 }

// LeftOut returns the report's entry for a number of the batch's rows that are not selected.
func (b *Batch) LeftOut(rows int64) report.LeftOut {
	return report.LeftOut{Table: b.Table.String(), Rows: rows, Reason: report.NotSelected}
}
