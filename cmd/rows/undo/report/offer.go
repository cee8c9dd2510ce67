package report

import (
	"fmt"

	"everpage/cmd/rows/change/rowout"
	"everpage/wal/pg"
)

// This file describes the ways past conflicts: the commands that a refusal offers, and what each leaves undone.
//
// A refusal is the answer to an undo that is Blocked. --skip-transactions gets past it by leaving whole transactions
// out, and --skip-conflicts by leaving single rows out, which may undo a transaction only in part.

// Offer is a command that is forecast to succeed where the reported one has not.
type Offer struct {
	Command string `json:"command"`
	// Flags are those that it adds to the refused command without --skip-transactions, such as "--add-back=t.n".
	Flags    []string `json:"flags,omitempty"`
	Widens   bool     `json:"widens,omitempty"`   // it also selects Report.ParentsDeletedBy
	Premises []string `json:"premises,omitempty"` // sentences with what only the user can know
	Effect   string   `json:"effect"`             // as Report.Effect returns it
	Warning  string   `json:"warning,omitempty"`
}

// Staying describes the selected transactions that --skip-transactions leaves out.
type Staying struct {
	SkippedXIDs   []pg.TransactionID `json:"skipped_xids,omitempty"`   // in commit order
	SkippedTables []rowout.Total     `json:"skipped_tables,omitempty"` // their changes
}

func (s Staying) skippedWarning() string {
	text := "the undo is partial: because of conflicts, it leaves out " + Describe(s.SkippedXIDs)
	var tables []string
	for _, t := range s.SkippedTables {
		tables = append(tables, CountRows(t.Inserted+t.Updated+t.Deleted)+" of "+t.Table)
	}
	if len(tables) > 0 {
		text += ", which changed " + Abridge(tables)
	}
	return text
}

// SplitRisk ends a warning about transactions that are undone in part.
const SplitRisk = "rows that the application wrote together may no longer agree"

// UndoneInPart returns the warning about transactions that are undone in part, or "" if there are none.
func UndoneInPart(xids []pg.TransactionID) string {
	if len(xids) == 0 {
		return ""
	}
	return "skipping the conflicts undoes " + Describe(xids) + " only in part, so " + SplitRisk
}

// MergedInPart returns the warning about rows that a merge reverts in part, or "" if there are none. It names the columns,
// since only the user can tell a stamp from a pointer to a row that the undo deletes.
func (p Partial) MergedInPart() string {
	if p.PartlyMerged == 0 {
		return ""
	}
	var columns []string
	for _, u := range p.Unreverted {
		columns = append(columns, u.Table+"."+u.Column)
	}
	return "the merge does not revert " + Abridge(columns) + " in all rows, so values that belong together may no longer agree"
}

// Effect says what an undo does that is not Blocked, such as "undoes 4 rows, and leaves 3 alone".
func (r *Report) Effect() string {
	text := "undoes " + CountRows(r.Rows())
	if len(r.Restored) > 0 {
		text += " and restores objects"
	}
	switch {
	case r.Skipped > 0:
		text += fmt.Sprintf(", and leaves %d alone", r.Skipped)
	case len(r.SkippedXIDs) > 0:
		text += fmt.Sprintf(", and leaves %d of the %d transactions alone", len(r.SkippedXIDs), len(r.SkippedXIDs)+r.TransactionCount)
	}
	if r.MergedCount > 0 {
		text += "; it merges " + CountRows(r.MergedCount)
	}
	if r.PartlyMerged > 0 {
		text += fmt.Sprintf(", %d of them only in part", r.PartlyMerged)
	}
	return text
}

// Counters returns the unreverted columns for which --add-back may be offered. That flag reverts a number by adding back
// the difference that the transactions made, so that later increments stay. A column's AddBack is the flag's argument,
// or "" unless the history shows the column counting.
func (p Partial) Counters() (names []string) {
	for _, c := range p.Unreverted {
		if c.AddBack != "" {
			names = append(names, c.AddBack)
		}
	}
	return names
}
