package blocking

import (
	"everpage/cmd/rows/change/rowchange"
	"everpage/wal/pg"
)

// This file defines what package apply passes to Judge: the verdict on each row, and the keys of the tables.

// Findings is what a run of an undo with conflicts has learned from the database.
type Findings struct {
	// Rows has the selected rows that the undo would write, and those in conflict.
	Rows map[rowchange.RowID]Verdict
	// SelectsAll reports whether the undo covers all rows of a table, so that neither --table nor --where leaves any
	// out.
	SelectsAll func(*rowchange.Table) bool
	// AlreadyUndone has the transactions that an earlier undo claims to have reverted as a whole.
	AlreadyUndone map[pg.TransactionID]bool
	// HasRestoredObjects has the transactions whose objects, such as dropped tables, the undo restores.
	HasRestoredObjects map[pg.TransactionID]bool

	Merge      bool  // the undo merges rows
	Counters   []Key // each is one column that a merge reverts by its difference, whatever was written to it since
	Unique     []Key // the unique indexes
	References []Reference
}

// Verdict is what becomes of a row.
type Verdict struct {
	Conflict Conflict
	Writer   pg.TransactionID // with Updated: the last other transaction that wrote the row, or 0 if that is unknown
}

// Conflict distinguishes the conflicts that are charged to different transactions.
type Conflict byte

// The values of Conflict.
const (
	NoConflict Conflict = iota // the row is written
	Updated                    // by another transaction; the selected changes after that one can still be reverted
	Duplicate                  // another row has its unique value, so no row that gave that up can have it back
	Other                      // any other conflict; it is charged to every selected transaction that changed the row
)

// Key is some columns of a table, or of the root of a partition tree.
type Key struct {
	Table   pg.Oid
	Columns []int // attnums
}

// Reference is a foreign key. The columns of its ends correspond by position.
type Reference struct{ Child, Parent Key }
