package rowout

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"
)

// This file defines and prints a net effect: what some writes amount to, in a few lines for each table. The view of
// transactions has theirs, and the report of an undo has that of the undo.

// ExampleRows is the number of rows by which an effect illustrates a table.
const ExampleRows = 3

const (
	// tablesShown keeps the effect of a dropped schema from filling many screens. JSON has all tables.
	tablesShown = 10
	// columnsShown keeps a line about a wide table readable. JSON has all columns.
	columnsShown = 12
	// An effect is far smaller than its writes if unchangedPerChanged rows end as they began for each one that does not.
	// An UPDATE of a boolean column typically leaves half of its rows unchanged, which says nothing.
	unchangedPerChanged = 3
	// minUnchanged spares the warning to requests of an application, which often store a few rows again as they are.
	minUnchanged = 10
)

// Effect is the net effect of some writes. Its texts are in the encodings of their databases until Decode has run.
type Effect struct {
	Tables   []*TableEffect
	Warnings []string // sentences, which Decode leaves alone

	// Of the rows that the selected transactions wrote, Changed have a net change, and Unchanged end as they began.
	Changed, Unchanged  int64
	SeveralTransactions bool
}

// TableEffect is the effect on one table, with its partitions.
type TableEffect struct {
	Database string         `json:"database"`
	Table    string         `json:"table"`
	Columns  []ColumnEffect `json:"columns"` // those that updates change, or that are dropped
	Examples []Example      `json:"examples"`
	// EqualRows counts the rows that an undo does not insert, because the table has no key and has got equal ones since.
	EqualRows int64 `json:"equal_rows"`

	Rows     int64  `json:"-"` // that change
	Encoding string `json:"-"` // of Table, and of the names and values of columns
}

// ColumnEffect counts the rows in which a column changes.
type ColumnEffect struct {
	Name    string `json:"name"`
	Rows    int64  `json:"rows"`
	Dropped bool   `json:"dropped,omitempty"`
	AtLeast bool   `json:"at_least,omitempty"` // not all rows were counted
}

// AddTable appends a table without changes.
func (e *Effect) AddTable(database, table, encoding string) *TableEffect {
	t := &TableEffect{Database: database, Table: table, Encoding: encoding, Columns: []ColumnEffect{}, Examples: []Example{}}
	e.Tables = append(e.Tables, t)
	return t
}

// SmallerThanWrites returns a sentence if most written rows end as they began, which suggests a wrong selection, and
// otherwise "".
func (e Effect) SmallerThanWrites() string {
	if e.Unchanged < max(minUnchanged, unchangedPerChanged*e.Changed) {
		return ""
	}
	text := fmt.Sprintf("the net effect is far smaller than the writes: %d of %d written rows end as they began, so an undo leaves them as they are",
		e.Unchanged, e.Unchanged+e.Changed)
	if e.SeveralTransactions {
		text += "; if one transaction destroyed the work of the others, select only that one"
	}
	return text
}

// MarshalJSON implements json.Marshaler.
func (e Effect) MarshalJSON() ([]byte, error) {
	return json.Marshal(struct {
		Tables    []*TableEffect `json:"tables"`
		Unchanged int64          `json:"unchanged_rows"`
		Warnings  []string       `json:"warnings"`
	}{append([]*TableEffect{}, e.Tables...), e.Unchanged, append([]string{}, e.Warnings...)})
}

// Decode converts all texts to UTF-8.
func (e *Effect) Decode(d *Decoder) (err error) {
	for _, t := range e.Tables {
		if t.Database, err = d.Text("", t.Database); err != nil { // such a name has no particular encoding
			return err
		}
		for _, text := range t.texts() {
			if *text, err = d.Text(t.Encoding, *text); err != nil {
				return err
			}
		}
		t.Encoding = "UTF8"
	}
	return nil
}

// texts lists all that is in t.Encoding.
func (t *TableEffect) texts() []*string {
	texts := []*string{&t.Table}
	for i := range t.Columns {
		texts = append(texts, &t.Columns[i].Name)
	}
	for _, example := range t.Examples {
		for i := range example.cells {
			c := &example.cells[i]
			texts = append(texts, &c.name, &c.before.text, &c.after.text)
		}
	}
	return texts
}

// Print writes the changed columns and the examples of the tables with the most changes.
func (e Effect) Print(w io.Writer) {
	tables := slices.SortedStableFunc(slices.Values(e.Tables), func(a, b *TableEffect) int { return cmp.Compare(b.Rows, a.Rows) })
	for _, t := range tables[:min(len(tables), tablesShown)] {
		fmt.Fprintf(w, "\n%s\n", t.heading())
		for _, example := range t.Examples {
			fmt.Fprintln(w, " ", example.line())
		}
	}
	if len(tables) > tablesShown {
		fmt.Fprintf(w, "\n(-o json has examples of all %d tables)\n", len(tables))
	}
}

// printColumns is Print without the examples, for an output that lists rows anyway.
func (e Effect) printColumns(w io.Writer) {
	separator := "\n"
	for _, t := range e.Tables {
		if len(t.Columns) > 0 {
			fmt.Fprintln(w, separator+t.heading())
			separator = ""
		}
	}
}

// PrintWarnings writes a line for each of Warnings.
func (e Effect) PrintWarnings(w io.Writer) {
	for _, warning := range e.Warnings {
		fmt.Fprintln(w, "WARNING:", Escape(warning))
	}
}

// heading returns a line such as "shop.public.orders: changes quantity (1000 rows), note (dropped, 7 rows)".
func (t *TableEffect) heading() string {
	name := Escape(fullName(t.Database, t.Table))
	if len(t.Columns) == 0 {
		return name
	}
	var columns []string
	for _, c := range t.Columns {
		count := countRows(c.Rows)
		if c.AtLeast {
			count = "at least " + count
		}
		if c.Dropped {
			count = "dropped, " + count
		}
		columns = append(columns, Escape(c.Name)+" ("+count+")")
	}
	return name + ": changes " + joinColumns(columns)
}

func joinColumns(phrases []string) string {
	if len(phrases) > columnsShown {
		return fmt.Sprintf("%s, and %d more", strings.Join(phrases[:columnsShown], ", "), len(phrases)-columnsShown)
	}
	return strings.Join(phrases, ", ")
}
