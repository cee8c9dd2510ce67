package changelist

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"everpage/cmd/internal/values"
	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file puts transactions into words, for the terminal's table (screen.go) and the summaries of incidents, and
// writes a list as CSV.

// linesShown is the number of events and tables that a terminal shows of one transaction.
const linesShown = 6

// FullName qualifies the name of a relation with its database. Either may be empty.
func FullName(database, table string) string {
	if database == "" {
		return table
	}
	return strings.TrimSuffix(pgcatalog.RelName{Relation: database}.String()+"."+table, ".")
}

// phrases describes what a transaction did, with a phrase for each event and table, such as "shop.public.orders: 8000
// deleted".
func (t *Transaction) phrases() []string {
	var writes []string
	for _, c := range t.Tables {
		writes = append(writes, FullName(c.Database, c.Table)+": "+describeRows(c, t.Partial))
	}
	return arrangePhrases(t.Objects, t.Events, writes)
}

// describeRows returns, for example, "at least 5 updated, 3 deleted".
func describeRows(c rowout.Total, atLeast bool) string {
	var counts []string
	for i, n := range []int64{c.Inserted, c.Updated, c.Deleted} {
		if n > 0 {
			counts = append(counts, fmt.Sprint(n, " ", []string{"inserted", "updated", "deleted"}[i]))
		}
	}
	if atLeast {
		return "at least " + strings.Join(counts, ", ")
	}
	return strings.Join(counts, ", ")
}

// arrangePhrases puts phrases for DDL around those for writes.
//
// objects, unless it is empty, describes the DDL more precisely, and replaces all events but truncations and rewrites. Its
// phrases from the first "create" on go last, so that abridging the result keeps the losses.
func arrangePhrases(objects []string, events []Event, writes []string) []string {
	created := slices.IndexFunc(objects, func(phrase string) bool { return strings.HasPrefix(phrase, "create ") })
	if created < 0 {
		created = len(objects)
	}
	phrases := slices.Clone(objects[:created])
	for _, e := range events {
		if len(objects) > 0 && e.Kind != string(rowchange.Truncated) && e.Kind != string(rowchange.Rewritten) {
			continue
		}
		if e.Object != "catalog" {
			phrases = append(phrases, strings.TrimSpace(e.Kind+" "+e.Object)+" "+FullName(e.Database, e.Table)+e.ColumnList())
			continue
		}
		phrase := "DDL on " + rowout.CatalogContents(e.Table)
		if e.Database != "" {
			phrase += " in " + FullName(e.Database, "")
		}
		if !slices.Contains(phrases, phrase) {
			phrases = append(phrases, phrase)
		}
	}
	return slices.Concat(phrases, writes, objects[created:])
}

// lines returns the lines of a transaction in the terminal's table: its abridged phrases, and its labels.
func (t *Transaction) lines() []string {
	lines := abridge(t.phrases())
	if database := t.database(); len(t.Objects) > 0 && database != "" {
		lines[0] = withDatabase(lines[0], FullName(database, ""))
	}
	if t.Routine {
		lines[0] += " (routine)"
	}
	if t.Partial {
		lines = append(lines, "(partial)")
	}
	for _, label := range t.Labels() {
		lines = append(lines, "("+label+")")
	}
	return lines
}

// withDatabase completes a phrase whose names are not qualified by their database.
func withDatabase(phrase, database string) string {
	if strings.Contains(" "+phrase, " "+database+".") {
		return phrase
	}
	return phrase + " in " + database
}

// abridge returns at most linesShown lines, of which the last counts the omitted ones. It may overwrite its argument.
func abridge(lines []string) []string {
	if len(lines) > linesShown {
		return append(lines[:linesShown-1], fmt.Sprintf("and %d more", len(lines)-linesShown+1))
	}
	return lines
}

func toSecond(t time.Time) string { return values.Time(pg.TimestampOf(t.Truncate(time.Second))) }

// remarks returns a line for each unreadable table and each of l.Notes, escaped for a terminal.
func (l *List) remarks() (lines []string) {
	for _, u := range l.Unreadable {
		lines = append(lines, rowout.Escape("unreadable: "+FullName(u.Database, u.Table)+": "+u.Reason))
	}
	for _, note := range l.Notes {
		lines = append(lines, "note: "+rowout.Escape(note))
	}
	return lines
}

// PrintRemarks writes the unreadable tables and the notes.
func (l *List) PrintRemarks(w io.Writer) {
	for _, line := range l.remarks() {
		fmt.Fprintln(w, line)
	}
}

// WriteCSV writes a line for each event and each table of a transaction.
//
// A transaction with neither gets one line. protectFormulas and warnings concern values that a spreadsheet would run as
// formulas; see rowout.NewCSV.
func (l *List) WriteCSV(w io.Writer, protectFormulas bool, warnings io.Writer) error {
	out := bufio.NewWriter(w)
	csv := rowout.NewCSV(out, protectFormulas, warnings)
	err := csv.Strings("time", "xid", "commit_lsn", "before_lsn", "partial", "kind", "database", "table", "inserted", "updated", "deleted")
	for _, t := range l.Transactions {
		// write takes the columns from "kind" on. Empty and missing ones are NULL.
		write := func(fields ...string) {
			line := make([][]byte, 11)
			head := []string{t.Time.Format(time.RFC3339Nano), fmt.Sprint(t.XID), t.Commit.String(), t.Before.String(), fmt.Sprint(t.Partial)}
			for i, field := range append(head, fields...) {
				if field != "" {
					line[i] = []byte(pg.Text(field))
				}
			}
			if err == nil {
				err = csv.Write(line...)
			}
		}
		for _, e := range t.Events {
			write(e.Kind, e.Database, e.Table)
		}
		for _, c := range t.Tables {
			write("rows", c.Database, c.Table, fmt.Sprint(c.Inserted), fmt.Sprint(c.Updated), fmt.Sprint(c.Deleted))
		}
		if len(t.Events)+len(t.Tables) == 0 {
			write()
		}
	}
	return errors.Join(err, out.Flush())
}
