package undo

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
	"text/tabwriter"

	"everpage/cmd/internal/rowout"
)

// Rows counts the rows that are written.
func (r *Report) Rows() (n int64) {
	for _, t := range r.Tables {
		n += t.Inserted + t.Updated + t.Deleted
	}
	return n
}

// Print writes the totals, the listed rows and the notes for a terminal.
func (r *Report) Print(w io.Writer) error {
	b := bufio.NewWriter(w)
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
	if r.Blocked() {
		printRows(b, "Rows in conflict with later changes", r.Conflicts, r.ConflictCount)
	} else {
		printRows(b, "Rows in conflict that are left alone", r.Conflicts, r.ConflictCount)
	}
	printRows(b, "Rows that are merged with later changes", r.Merged, r.MergedCount)
	for i, note := range r.Notes {
		if i == 0 {
			fmt.Fprintln(b)
		}
		fmt.Fprintln(b, "note:", rowout.Escape(note))
	}
	return b.Flush()
}

func printRows(w io.Writer, title string, list []Conflict, total int64) {
	if total == 0 {
		return
	}
	fmt.Fprintf(w, "\n%s: %d\n", title, total)
	for _, c := range list {
		key := make([]string, len(c.Key.Names))
		for i, name := range c.Key.Names {
			key[i] = rowout.Escape(name) + "=" + rowout.Value(c.Key.Values[i])
		}
		fmt.Fprintf(w, "  %s %s: %s", rowout.Escape(c.Table), strings.Join(key, " "), rowout.Escape(c.Reason))
		if c.XID != 0 {
			fmt.Fprintf(w, " (transaction %d)", c.XID)
		}
		fmt.Fprintln(w)
	}
	if more := total - int64(len(list)); more > 0 {
		fmt.Fprintf(w, "  and %d more; -o json and -o csv list all\n", more)
	}
}

// PrintCSV writes a line for each listed row. Its key is a JSON object.
func (r *Report) PrintCSV(w io.Writer, protectFormulas bool) error {
	b := bufio.NewWriter(w)
	out := rowout.NewCSV(b, protectFormulas)
	if err := out.Strings("status", "table", "key", "reason", "xid"); err != nil {
		return err
	}
	write := func(status string, list []Conflict) error {
		for _, c := range list {
			key, err := c.Key.MarshalJSON()
			if err != nil {
				return err
			}
			var xid []byte
			if c.XID != 0 {
				xid = strconv.AppendUint(nil, uint64(c.XID), 10)
			}
			if err := out.Write([]byte(status), []byte(c.Table), key, []byte(c.Reason), xid); err != nil {
				return err
			}
		}
		return nil
	}
	if err := write("conflict", r.Conflicts); err != nil {
		return err
	}
	if err := write("merged", r.Merged); err != nil {
		return err
	}
	return b.Flush()
}
