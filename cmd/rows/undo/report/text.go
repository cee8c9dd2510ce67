package report

import (
	"bufio"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"

	"everpage/cmd/rows/change/rowout"
)

// This file prints a report for a terminal.

// Print writes the totals, the listed rows and the notes for a terminal.
func (r *Report) Print(w io.Writer) error {
	b := bufio.NewWriter(w)
	if r.TransactionCount > 1 && len(r.SelectedTables) > 0 {
		var tables []string
		for _, t := range r.SelectedTables {
			tables = append(tables, fmt.Sprintf("%s (%s)", t.Table, CountRows(t.Inserted+t.Updated+t.Deleted)))
		}
		fmt.Fprintf(b, "The %d transactions wrote in %s.\n", r.TransactionCount, rowout.Escape(Abridge(tables)))
	}
	// In a Blocked report, Tables and Restored only say what skipping the conflicts would do.
	if len(r.Tables) > 0 && !r.Blocked() {
		t := tabwriter.NewWriter(b, 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "\nTABLE\tINSERTED\tUPDATED\tDELETED")
		for _, total := range r.Tables {
			fmt.Fprintf(t, "%s\t%d\t%d\t%d\n", rowout.Escape(total.Table), total.Inserted, total.Updated, total.Deleted)
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	if !r.Blocked() {
		r.NetEffect.Print(b)
		printItems(b, "Restored", r.Restored)
	}
	printItems(b, "Kept", r.Kept)
	title := "Rows in conflict that are left alone"
	if r.Blocked() {
		title = "Rows in conflict with later changes"
	}
	if err := r.Conflicts.print(b, title, r.ConflictCount); err != nil {
		return err
	}
	if err := r.Merged.print(b, "Rows that are merged with later changes", r.MergedCount); err != nil {
		return err
	}
	// The caller's first line tells how many rows are undone already.
	for i, note := range slices.DeleteFunc(slices.Clone(r.Notes), func(note string) bool { return note == NoteUndone && r.AlreadyUndone > 0 }) {
		if i == 0 {
			fmt.Fprintln(b)
		}
		fmt.Fprintln(b, "note:", rowout.Escape(note))
	}
	return b.Flush()
}

func printItems(w io.Writer, title string, items []string) {
	const listed = 50
	if len(items) > 0 {
		fmt.Fprintf(w, "\n%s:\n", title)
	}
	for _, item := range items[:min(len(items), listed)] {
		fmt.Fprintln(w, " ", rowout.Escape(item))
	}
	if len(items) > listed {
		fmt.Fprintf(w, "  and %d more; -o json lists all\n", len(items)-listed)
	}
}

// print writes the listed rows under a title. total also counts the rows that are not in the list.
func (l *List) print(w io.Writer, title string, total int64) error {
	if total == 0 {
		return nil
	}
	fmt.Fprintf(w, "\n%s: %d\n", title, total)
	more := total
	err := l.each(func(c Conflict) error {
		// Omitted counts the unlisted rows that have the table and the reason of this one.
		more -= 1 + c.Omitted
		key := make([]string, len(c.Key.Names))
		for i, name := range c.Key.Names {
			key[i] = rowout.Escape(name) + "=" + rowout.Value(c.Key.Values[i])
		}
		fmt.Fprintf(w, "  %s %s: %s", rowout.Escape(c.Table), strings.Join(key, " "), rowout.Escape(c.Reason))
		if c.XID != 0 {
			fmt.Fprintf(w, " (transaction %d)", c.XID)
		}
		if c.Omitted > 0 {
			fmt.Fprintf(w, "\n  and %d more of %s for that reason", c.Omitted, rowout.Escape(c.Table))
		}
		_, err := fmt.Fprintln(w)
		return err
	})
	if more > 0 {
		fmt.Fprintf(w, "  and %d more; -o json and -o csv list all\n", more)
	}
	return err
}
