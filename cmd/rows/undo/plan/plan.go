package plan

import (
	"os"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/schema/sequences"
	"everpage/cmd/rows/undo/report"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/wal/pg"
)

// This file defines the Plan. read.go builds it.

// Plan is all that the history contributes to an undo. Nothing changes it once Read has returned it, so it can be
// prepared for any number of destinations. Its rows are in a temporary file, and the caller closes it.
type Plan struct {
	Outline *Outline
	Options Options

	// Where the undo may run.
	Database    string           // its name at the time of the transactions
	DatabaseOID pg.Oid           // 0 if nothing is selected
	Guard       *undoguard.Guard // recognizes the servers on which the transactions ran

	// What it writes.
	Batches        []*Batch          // the rows, by table
	Counters       []*Counter        // the columns of Options.AddBack
	Restoration    *Restoration      // the objects
	Properties     Properties        // of a dropped database
	ViewsToRefresh []*Batch          // the materialized views to refresh
	Sequences      []sequences.State // as they were before the transactions

	// What the checks at the destination need to know.
	References              []*Reference     // the foreign keys at the time of the transactions
	XminHidesWriters        map[pg.Oid]bool  // the tables in which a selected transaction's xmin may hide a write of another since the first
	StartSnapshot           *Snapshot        // tells which xmins are newer than the first transaction; nil if that is the only one
	RanDDL                  bool             // the transactions ran DDL other than TRUNCATE
	EarlierUndos            []*undomark.Mark // the earlier undos of selected transactions, unless they are selected themselves
	LeavesColumnsUnreverted bool             // one of those left columns that this undo leaves too
	LeavesColumnsUnfilled   bool             // a row that lost a column has been deleted since
	HasCanceledChanges      bool             // a selected transaction deleted or changed back what another one wrote
	Scope                   []pg.Oid         // the tables in which there are changes to revert, ascending; see scope.go

	// What the report says.
	Wrote         []rowout.Total // by the transactions, whatever is selected
	Unchanged     int64          // the rows that they wrote, and that end as they began
	AlreadyUndone int64          // rows
	GoneAlready   int64          // inserted rows that others have deleted
	LeftOut       []report.LeftOut
	Notes         []string
	Unreadable    []rowout.Unreadable // tables that the transactions may have changed too

	selected map[tableID]string       // the names of Options.Tables and their descendants; nil for all tables
	paired   map[pg.Oid]*PairedReload // the tables that were dropped and loaded again, by the OIDs of both
	filter   rowchange.Filter         // with which the rows were read
	file     *os.File                 // the rows of all batches
}

// Empty reports whether nothing that is selected remains to be undone, or to be recorded as gone already.
func (p *Plan) Empty() bool {
	if p.GoneAlready > 0 || p.Restoration.Recovery != nil || len(p.Restoration.Migrations.Renames) > 0 {
		return false
	}
	return !slices.ContainsFunc(p.Batches, func(b *Batch) bool { return b.SelectedRows > 0 })
}

// hasDatabase is false until a selected table, row or object has shown in which database the undo runs.
func (p *Plan) hasDatabase() bool { return p.DatabaseOID != 0 }

// Close removes the temporary files.
func (p *Plan) Close() error {
	p.Restoration.Large.file.Close()
	return p.file.Close()
}
