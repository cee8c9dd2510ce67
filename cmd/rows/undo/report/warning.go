package report

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowout"
)

// This file words what the reader of a report must not miss. An omission says that the undo is only a part, which harms
// nothing. A warning says that it may do harm. Both accompany every format, and a script repeats them.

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

// Omissions has a sentence for each part of the transactions that the undo does not try to revert.
func (r *Report) Omissions() (sentences []string) {
	if len(r.SkippedXIDs) > 0 {
		sentences = append(sentences, r.skippedNote())
	}
	if list := r.leftOut(false); list != "" {
		sentences = append(sentences, "the undo is partial: the selection leaves out "+list)
	}
	if len(r.Unreadable) > 0 {
		sentences = append(sentences, incomplete(r.Unreadable))
	}
	return sentences
}

// Warnings has a sentence for each way in which the undo may do harm.
func (r *Report) Warnings() (sentences []string) {
	if len(r.PartlyUndone) > 0 {
		sentences = append(sentences, UndoneInPart(r.PartlyUndone))
	}
	if list := r.leftOut(true); list != "" {
		sentences = append(sentences, "the undo cannot restore "+list)
	}
	return slices.Concat(sentences, r.MergeWarnings, r.NetEffect.Warnings)
}

// PrintWarning writes the omissions and the warnings.
func (r *Report) PrintWarning(w io.Writer) {
	for _, sentence := range r.Omissions() {
		fmt.Fprintln(w, "note:", rowout.Escape(sentence))
	}
	for _, sentence := range r.Warnings() {
		fmt.Fprintln(w, "WARNING:", rowout.Escape(sentence))
	}
}

// incomplete is the omission of some unreadable tables.
func incomplete(tables []rowout.Unreadable) string {
	var list []string
	for _, u := range tables {
		list = append(list, u.Table+" ("+u.Reason+")")
	}
	return "the undo may be incomplete: the history cannot show changes to these tables, so any are not undone: " + Abridge(list) + "; check them yourself"
}
