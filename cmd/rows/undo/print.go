package undo

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"everpage/cmd/rows/change/rowout"
	"everpage/wal/pg"
)

// Describe names some transactions: "transaction 750", "transactions 750, 752", or "20 transactions from 750 to 790".
func Describe(xids []pg.TransactionID) string {
	if len(xids) > 5 {
		return fmt.Sprintf("%d transactions from %d to %d", len(xids), xids[0], xids[len(xids)-1])
	}
	list := strings.ReplaceAll(strings.Trim(fmt.Sprint(xids), "[]"), " ", ", ")
	if len(xids) == 1 {
		return "transaction " + list
	}
	return "transactions " + list
}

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
	if r.TransactionCount > 1 && len(r.SelectedTables) > 0 {
		var tables []string
		for _, t := range r.SelectedTables {
			tables = append(tables, fmt.Sprintf("%s (%s)", t.Table, countRows(t.Inserted+t.Updated+t.Deleted)))
		}
		fmt.Fprintf(b, "The %d transactions wrote in %s.\n", r.TransactionCount, rowout.Escape(abridge(tables)))
	}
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
		printItems(b, "Restored", r.Restored)
	}
	printItems(b, "Kept", r.Kept)
	title := "Rows in conflict that are left alone"
	if r.Blocked() {
		title = "Rows in conflict with later changes"
	}
	if err := r.conflicts.print(b, title, r.ConflictCount); err != nil {
		return err
	}
	if err := r.merged.print(b, "Rows that are merged with later changes", r.MergedCount); err != nil {
		return err
	}
	// The caller's first line tells how many rows are undone already.
	for i, note := range slices.DeleteFunc(slices.Clone(r.Notes), func(note string) bool { return note == noteUndone && r.AlreadyUndone > 0 }) {
		if i == 0 {
			fmt.Fprintln(b)
		}
		fmt.Fprintln(b, "note:", rowout.Escape(note))
	}
	return b.Flush()
}

// PrintLocks says whom the undo makes wait.
func (r *Report) PrintLocks(w io.Writer) {
	tables := map[Blocking][]string{}
	for _, l := range r.Locks {
		tables[l.Blocks] = append(tables[l.Blocks], l.Table)
	}
	var items []string
	add := func(blocks Blocking, format string) {
		if len(tables[blocks]) > 0 {
			items = append(items, fmt.Sprintf(format, abridge(tables[blocks])))
		}
	}
	add(BlocksReads, "readers and writers of %s")
	add(BlocksWrites, "writers of %s")
	add(BlocksRows, "writers of the affected rows of %s, or all writers if those rows are busy")
	printItems(w, "These will wait for the undo's locks", items)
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

// abridge joins the first items of a list.
func abridge(items []string) string {
	const listed = 10
	if len(items) > listed {
		return fmt.Sprintf("%s, and %d more", commas(items[:listed]...), len(items)-listed)
	}
	return commas(items...)
}

func countRows(n int64) string {
	if n == 1 {
		return "1 row"
	}
	return fmt.Sprint(n, " rows")
}

// leftOut lists what cannot be restored, or what is not selected.
func (r *Report) leftOut(lost bool) string {
	var items []string
	var rows int64
	for _, l := range r.LeftOut {
		item := l.Table + l.Object
		if l.Rows > 0 {
			item = countRows(l.Rows) + " of " + item
		}
		if lost {
			item += " (" + l.Reason + ")"
		}
		if strings.HasPrefix(l.Reason, notSelected) != lost {
			items, rows = append(items, item), rows+l.Rows
		}
	}
	if len(items) > 1 && rows > 0 {
		return abridge(items) + " (" + countRows(rows) + " in all)"
	}
	return abridge(items)
}

// omissions has a sentence for each reason why only a part of the transactions is undone.
func (r *Report) omissions() (sentences []string) {
	if list := r.leftOut(false); list != "" {
		sentences = append(sentences, "the undo is partial: the selection leaves out "+list)
	}
	if list := r.leftOut(true); list != "" {
		sentences = append(sentences, "the undo cannot restore "+list)
	}
	if r.PartlyMerged > 0 {
		var columns []string
		for _, u := range r.Unreverted {
			columns = append(columns, u.Table+"."+u.Column)
		}
		sentences = append(sentences, fmt.Sprintf("the merge undoes %s only in part, because later transactions also wrote %s", countRows(r.PartlyMerged), abridge(columns)))
	}
	return sentences
}

// PrintWarning says so if the undo is or may be incomplete.
func (r *Report) PrintWarning(w io.Writer) {
	for _, sentence := range r.omissions() {
		fmt.Fprintln(w, "WARNING:", rowout.Escape(sentence))
	}
	if len(r.Unreadable) > 0 {
		fmt.Fprintf(w, "WARNING: %s\nHINT: %s\n", rowout.Escape(incomplete(r.Unreadable)), incompleteHint)
	}
}

func (l *list) print(w io.Writer, title string, total int64) error {
	if total == 0 {
		return nil
	}
	fmt.Fprintf(w, "\n%s: %d\n", title, total)
	more := total
	err := l.each(func(c conflict) error {
		more -= 1 + c.omitted
		key := make([]string, len(c.Key.Names))
		for i, name := range c.Key.Names {
			key[i] = rowout.Escape(name) + "=" + rowout.Value(c.Key.Values[i])
		}
		fmt.Fprintf(w, "  %s %s: %s", rowout.Escape(c.Table), strings.Join(key, " "), rowout.Escape(c.Reason))
		if c.XID != 0 {
			fmt.Fprintf(w, " (transaction %d)", c.XID)
		}
		if c.omitted > 0 {
			fmt.Fprintf(w, "\n  and %d more of %s for that reason", c.omitted, rowout.Escape(c.Table))
		}
		_, err := fmt.Fprintln(w)
		return err
	})
	if more > 0 {
		fmt.Fprintf(w, "  and %d more; -o json and -o csv list all\n", more)
	}
	return err
}

// PrintJSON writes one object, with a line for each listed row.
func (r *Report) PrintJSON(w io.Writer, mode string, xids []pg.TransactionID) error {
	head, err := json.MarshalIndent(struct {
		Mode string             `json:"mode"`
		XIDs []pg.TransactionID `json:"xids"`
		*Report
	}{mode, xids, r}, "", "  ")
	if err != nil {
		return err
	}
	b := bufio.NewWriterSize(w, 1<<16) // it keeps its first error
	b.Write(bytes.TrimSuffix(head, []byte("\n}")))
	write := func(name string, l *list) error {
		fmt.Fprintf(b, ",\n  %q: [", name)
		separator, end := "\n    ", "]"
		err := l.each(func(c conflict) error {
			line, err := json.Marshal(c)
			if err == nil {
				b.WriteString(separator)
				_, err = b.Write(line)
			}
			separator, end = ",\n    ", "\n  ]"
			return err
		})
		b.WriteString(end)
		return err
	}
	if err := write("conflicts", &r.conflicts); err != nil {
		return err
	}
	if err := write("merged", &r.merged); err != nil {
		return err
	}
	b.WriteString("\n}\n")
	return b.Flush()
}

// PrintCSV writes a line for each listed row. Its key is a JSON object.
func (r *Report) PrintCSV(w io.Writer, protectFormulas bool, warnings io.Writer) error {
	b := bufio.NewWriter(w)
	out := rowout.NewCSV(b, protectFormulas, warnings)
	if err := out.Strings("status", "table", "key", "reason", "xid"); err != nil {
		return err
	}
	write := func(status string, l *list) error {
		return l.each(func(c conflict) error {
			key, err := c.Key.MarshalJSON()
			if err != nil {
				return err
			}
			var xid []byte
			if c.XID != 0 {
				xid = strconv.AppendUint(nil, uint64(c.XID), 10)
			}
			return out.Write([]byte(status), []byte(c.Table), key, []byte(c.Reason), xid)
		})
	}
	if err := write("conflict", &r.conflicts); err != nil {
		return err
	}
	if err := write("merged", &r.merged); err != nil {
		return err
	}
	return b.Flush()
}
