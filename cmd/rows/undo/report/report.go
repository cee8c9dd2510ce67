package report

import (
	"everpage/cmd/rows/change/rowout"
	"everpage/wal/pg"
)

// This file defines the Report. Its JSON fields are part of the command's interface.

// Report tells what a program did, or would do. Its texts are in UTF-8. The caller closes it.
type Report struct {
	Database         string           `json:"database,omitempty"`
	UndoXID          pg.TransactionID `json:"undo_xid,omitempty"` // of the program's own transaction, if it committed
	TransactionCount int              `json:"transaction_count"`
	SelectedTables   []rowout.Total   `json:"selected_tables"` // the net changes of the transactions
	// Tables counts the rows that are written. If there are conflicts, it is what SkipConflicts writes.
	Tables        []rowout.Total `json:"tables"`
	NetEffect     rowout.Effect  `json:"net_effect"` // of the rows in Tables
	ConflictCount int64          `json:"conflict_count"`
	MergedCount   int64          `json:"merged_count"`
	Partial
	AlreadyUndone int64 `json:"already_undone"` // rows
	Skipped       int64 `json:"skipped"`        // ConflictCount with SkipConflicts, and otherwise 0
	// PartlyUndone are the transactions of which SkipConflicts undoes some changes, and not others.
	PartlyUndone []pg.TransactionID `json:"partly_undone,omitempty"`
	Staying
	WithMerge *Forecast `json:"with_merge,omitempty"` // set if there are conflicts and Merge is off
	Notes     []string  `json:"notes"`
	// Unreadable are the tables that the transactions may have changed too, and that are not undone.
	Unreadable []rowout.Unreadable `json:"unreadable"`
	Restored   []string            `json:"restored"` // objects
	Kept       []string            `json:"kept"`     // what the transactions created or altered
	LeftOut    []LeftOut           `json:"left_out"`
	Locks      []Lock              `json:"locks"`            // empty if conflicts stopped the undo
	Rescue     []string            `json:"-"`                // commands that recover the tables whose old rows no longer fit
	Unseen     int64               `json:"-"`                // the conflicts that Merge with TrustKeys resolves
	Next       []string            `json:"next"`             // commands; the caller sets them
	Offers     []Offer             `json:"offers,omitempty"` // those of them that get past conflicts

	// What other options or a wider selection would undo:
	//   - Redefined names the replaced definitions and the renames that RevertDefinitions would revert.
	//   - Renames counts the renames among those.
	//   - RecordsMismatch says that migration records are conflicts, because some DDL of their rollback stays.
	//   - InNewTables counts the rows in tables that the transactions created, which EmptyNewTables would delete.
	//   - Unproven counts the lost rows of reloaded tables with conflicts that TrustKeys would identify with loaded
	//     ones.
	//   - ParentsDeletedBy has the other transactions that deleted rows to which those in conflict refer.
	Redefined        []string           `json:"redefined,omitempty"`
	Renames          int                `json:"-"`
	RecordsMismatch  bool               `json:"-"`
	InNewTables      int64              `json:"in_new_tables,omitempty"`
	Unproven         int64              `json:"-"`
	ParentsDeletedBy []pg.TransactionID `json:"parents_deleted_by,omitempty"`

	// The listed rows, which may be fewer than ConflictCount and MergedCount.
	Conflicts List `json:"-"`
	Merged    List `json:"-"`
}

// LeftOut is rows or an object of the transactions that the undo does not restore. Conflicts are listed separately.
type LeftOut struct {
	Table  string `json:"table,omitempty"`
	Object string `json:"object,omitempty"`
	Rows   int64  `json:"rows,omitempty"`
	Reason string `json:"reason"`
}

// Partial counts the merged rows in which some changes of the transactions remain, and warns of possible harm.
type Partial struct {
	PartlyMerged int64        `json:"partly_merged"`
	Unreverted   []Unreverted `json:"unreverted,omitempty"` // also in rows that are in conflict
	// MergeWarnings has a sentence for each way in which the merge may do harm, with the first rows that it concerns.
	MergeWarnings []string `json:"merge_warnings,omitempty"`
}

// Unreverted is a column that is not reverted in some rows, because other transactions wrote it too.
type Unreverted struct {
	Table   string `json:"table"`
	Column  string `json:"column"`
	Rows    int64  `json:"rows"`
	AddBack string `json:"add_back,omitempty"` // the argument for --add-back, if the history shows the column counting
	Stamp   bool   `json:"-"`                  // it has a name such as lock_version, so its later value does no harm
}

// Converted returns a copy whose texts have passed through display, as in Report.Convert.
func (p Partial) Converted(display func(string) string) Partial {
	converted := Partial{PartlyMerged: p.PartlyMerged}
	for _, u := range p.Unreverted {
		u.Table, u.Column, u.AddBack = display(u.Table), display(u.Column), display(u.AddBack)
		converted.Unreverted = append(converted.Unreverted, u)
	}
	for _, warning := range p.MergeWarnings {
		converted.MergeWarnings = append(converted.MergeWarnings, display(warning))
	}
	return converted
}

// Forecast counts the rows that Merge would merge, and those that would remain in conflict.
type Forecast struct {
	Merged    int64 `json:"merged"`
	Conflicts int64 `json:"conflicts"`
	Partial
	Unseen int64 `json:"-"` // as in Report
}

// New returns an empty report. Its lists are not nil, which JSON would print as null.
func New(database string, transactions int) *Report {
	return &Report{
		Database: database, TransactionCount: transactions, SelectedTables: []rowout.Total{}, Tables: []rowout.Total{},
		Notes: []string{}, Unreadable: []rowout.Unreadable{}, LeftOut: []LeftOut{},
		Restored: []string{}, Kept: []string{}, Next: []string{}, Locks: []Lock{},
	}
}

// NoteUndone is the note of a report that finds all selected changes undone.
const NoteUndone = "there is nothing to undo: the selected changes are undone already"

// Writes reports whether the undo writes rows or restores objects.
func (r *Report) Writes() bool { return len(r.Tables)+len(r.Restored) > 0 }

// Close removes the temporary files.
func (r *Report) Close() {
	r.Conflicts.close()
	r.Merged.close()
}

// Blocked reports whether conflicts kept the program from writing.
func (r *Report) Blocked() bool { return r.ConflictCount > r.Skipped }

// Convert passes the texts of the report through display, which converts them from the database's encoding to UTF-8. The
// rows in Conflicts and Merged are in UTF-8 already, and the tables of NetEffect have their own Decode.
func (r *Report) Convert(display func(string) string) {
	texts := []*string{&r.Database}
	for _, list := range [][]string{r.Notes, r.Restored, r.Kept, r.Rescue, r.Redefined, r.NetEffect.Warnings} {
		for i := range list {
			texts = append(texts, &list[i])
		}
	}
	for _, list := range [][]rowout.Total{r.Tables, r.SelectedTables, r.SkippedTables} {
		for i := range list {
			texts = append(texts, &list[i].Database, &list[i].Table)
		}
	}
	r.Partial = r.Partial.Converted(display)
	if r.WithMerge != nil {
		r.WithMerge.Partial = r.WithMerge.Converted(display)
	}
	for i := range r.Unreadable {
		texts = append(texts, &r.Unreadable[i].Database, &r.Unreadable[i].Table)
	}
	for i := range r.Locks {
		texts = append(texts, &r.Locks[i].Table)
	}
	for i := range r.LeftOut {
		texts = append(texts, &r.LeftOut[i].Table, &r.LeftOut[i].Object, &r.LeftOut[i].Reason)
	}
	for _, text := range texts {
		*text = display(*text)
	}
}

// Rows counts the rows that are written.
func (r *Report) Rows() (n int64) {
	for _, t := range r.Tables {
		n += t.Inserted + t.Updated + t.Deleted
	}
	return n
}

// NotSelected begins LeftOut.Reason if the user's selection leaves something out. Any other reason means that it cannot
// be restored.
const NotSelected = "not selected"
