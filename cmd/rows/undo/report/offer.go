package report

import (
	"fmt"
	"slices"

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
	Effect   string   `json:"effect"`             // the text of an Effect
	Warning  string   `json:"warning,omitempty"`
}

// Staying describes the selected transactions that --skip-transactions leaves out.
type Staying struct {
	SkippedXIDs   []pg.TransactionID `json:"skipped_xids,omitempty"`   // in commit order
	SkippedTables []rowout.Total     `json:"skipped_tables,omitempty"` // their changes
}

func (s Staying) skippedNote() string {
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

// Effect is what an undo does that is not Blocked.
type Effect struct {
	Rows, Skipped, Merged int64 // rows that it writes, leaves in conflict, and merges
	RestoresObjects       bool
	// Staying counts the transactions that --skip-transactions leaves out, and Selected includes the others.
	Staying, Selected int
	StayingChanges    int64 // of rows, by those that stay
}

// String returns the predicate of a sentence, such as "undoes 4 rows, and leaves 3 alone".
func (e Effect) String() string {
	text := "undoes " + CountRows(e.Rows)
	if e.RestoresObjects {
		text += " and restores objects"
	}
	switch {
	case e.Skipped > 0:
		text += fmt.Sprintf(", and leaves %d alone", e.Skipped)
	case e.Staying > 0:
		text += fmt.Sprintf(", and leaves %d of the %d transactions alone, with %s", e.Staying, e.Selected, CountRows(e.StayingChanges))
	}
	if e.Merged > 0 {
		text += "; it merges " + CountRows(e.Merged)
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

// LeavesCounts reports whether one of the Counters is more than a stamp.
func (p Partial) LeavesCounts() bool {
	return slices.ContainsFunc(p.Unreverted, func(u Unreverted) bool { return u.AddBack != "" && !u.Stamp })
}
