package report

import (
	"fmt"
	"io"
	"strings"

	"everpage/cmd/rows/change/rowout"
)

// This file words the warnings that an undo is incomplete. They accompany every format, and a script repeats them.

// leftOut describes one part of Report.LeftOut: with lost, what cannot be restored and why, and otherwise what is not
// selected. It returns "" if that part is empty.
func (r *Report) leftOut(lost bool) string {
	var items []string
	var rows int64
	for _, l := range r.LeftOut {
		// Only one of the two is set.
		item := l.Table + l.Object
		if l.Rows > 0 {
			item = CountRows(l.Rows) + " of " + item
		}
		if lost {
			item += " (" + l.Reason + ")"
		}
		if strings.HasPrefix(l.Reason, NotSelected) != lost {
			items, rows = append(items, item), rows+l.Rows
		}
	}
	if len(items) > 1 && rows > 0 {
		return Abridge(items) + " (" + CountRows(rows) + " in all)"
	}
	return Abridge(items)
}

// Omissions has a sentence for each reason why only a part of the transactions is undone.
func (r *Report) Omissions() (sentences []string) {
	if len(r.SkippedXIDs) > 0 {
		sentences = append(sentences, r.skippedWarning())
	}
	if len(r.PartlyUndone) > 0 {
		sentences = append(sentences, UndoneInPart(r.PartlyUndone))
	}
	if list := r.leftOut(false); list != "" {
		sentences = append(sentences, "the undo is partial: the selection leaves out "+list)
	}
	if list := r.leftOut(true); list != "" {
		sentences = append(sentences, "the undo cannot restore "+list)
	}
	return append(sentences, r.MergeWarnings...)
}

// PrintWarning says so if the undo is or may be incomplete, or if its net effect is suspicious.
func (r *Report) PrintWarning(w io.Writer) {
	for _, sentence := range r.Omissions() {
		fmt.Fprintln(w, "WARNING:", rowout.Escape(sentence))
	}
	if len(r.Unreadable) > 0 {
		fmt.Fprintf(w, "WARNING: %s\nHINT: %s\n", rowout.Escape(Incomplete(r.Unreadable)), IncompleteHint)
	}
	r.NetEffect.PrintWarnings(w)
}

// The texts of the warning about unreadable tables.
const (
	incompleteMessage = "the undo may be incomplete: the history cannot show changes to these tables, so any are not undone: "
	IncompleteHint    = "Check these tables yourself. With --table, only the named tables are considered."
)

// Incomplete is the warning about some unreadable tables.
func Incomplete(tables []rowout.Unreadable) string {
	var list []string
	for _, u := range tables {
		list = append(list, u.Table+" ("+u.Reason+")")
	}
	return incompleteMessage + Abridge(list)
}
