package rowout

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
)

// This file defines the rows and the summary, and the Writer that passes them to a format.

// Format is the value of --output.
type Format string

// The output formats.
const (
	Terminal Format = "table"
	JSON     Format = "json"
	CSV      Format = "csv"
)

// Kind is what happened to a row.
type Kind string

// The kinds of change.
const (
	Insert Kind = "insert"
	Update Kind = "update"
	Delete Kind = "delete"
)

// Table describes the rows of one table. It must not change once a Writer has seen it.
type Table struct {
	Database string
	Name     string // as in psql, with its schema
	Encoding string // the server encoding of all names and values
	Columns  []Column
}

// Column is a column that a table has before the change, after it, or both.
type Column struct {
	Name    string
	Key     bool
	Added   bool // old rows lack it
	Dropped bool // new rows lack it
}

// Row is a changed row. Old and New have a value for each of the table's columns; a nil value is NULL. Old is nil for
// an insert, and New for a delete.
type Row struct {
	Table    *Table
	Kind     Kind
	Old, New [][]byte
	Replaced bool // an Update pairs two rows that are only known to share the key
}

// Total counts the changed rows of a table.
type Total struct {
	Database string `json:"database"`
	Table    string `json:"table"`
	Inserted int64  `json:"inserted"`
	Updated  int64  `json:"updated"`
	Deleted  int64  `json:"deleted"`
}

// Event is a change that is not one of rows, such as a table that was truncated.
type Event struct {
	Kind     string `json:"kind"`
	Database string `json:"database"`
	Table    string `json:"table"`

	Columns []rowchange.ColumnEvent `json:"columns,omitempty"`
}

// ColumnList returns a suffix such as " (drop column a, add column b)", or "" if no column changed.
func (e Event) ColumnList() string {
	var list []string
	for _, c := range e.Columns {
		if c.Kind == rowchange.ColumnRenamed {
			c.Name = c.OldName + " to " + c.Name
		}
		list = append(list, fmt.Sprintf("%s column %s", c.Kind, c.Name))
	}
	if len(list) == 0 {
		return ""
	}
	return " (" + strings.Join(list, ", ") + ")"
}

func (e Event) dropsColumn() bool {
	return slices.ContainsFunc(e.Columns, func(c rowchange.ColumnEvent) bool { return c.Kind == rowchange.ColumnDropped })
}

// Unreadable is a table whose changes are not known.
type Unreadable struct {
	Database string `json:"database"`
	Table    string `json:"table"`
	Reason   string `json:"reason"`
}

// Summary is what follows the rows. Its text is UTF-8; see Decoder.
type Summary struct {
	Events     []Event
	Objects    []string // phrases such as "drop view public.v", which explain the events; not in JSON
	Notes      []string
	Unreadable []Unreadable
	Next       []string // commands to paste; terminals only
	Choices    []string // sentences about flags that the user may add to the last command; terminals only
	Effect     *Effect  // nil if the command shows none
}

func (s Summary) effect() Effect {
	if s.Effect == nil {
		return Effect{}
	}
	return *s.Effect
}

// DefaultLimit as Options.Limit prints twenty rows to a terminal, and all rows in the other formats.
const DefaultLimit = -1

const terminalRows = 20

// Options configure a Writer.
type Options struct {
	Format Format
	// Limit is the number of rows to print, or DefaultLimit. Totals count all rows.
	Limit int64
	// HasEffect says that the Summary will have an Effect. With DefaultLimit, a terminal then shows only its examples.
	HasEffect bool
	// Title is the first line on a terminal.
	Title string
	// Head is a JSON object, whose fields precede the rows in JSON.
	Head json.RawMessage
	// OneTable says that all rows have the same columns. CSV then has a line for each row, otherwise for each value.
	OneTable bool
	// ProtectFormulas is that of NewCSV.
	ProtectFormulas bool
	// Decoder converts text that is not UTF-8.
	Decoder *Decoder
	// Messages receives what CSV has no place for: events and notes.
	Messages io.Writer
}

// A format prints rows whose text is UTF-8.
type format interface {
	table(t *Table) error // announces the table of the following rows
	row(r Row) error
	finish(r report) error
	abort(cause error)
}

// report is everything but the rows.
type report struct {
	Summary
	supplement Supplement

	totals  []Total
	omitted int64
}

// Writer prints rows. The caller ends with Finish or Abort.
type Writer struct {
	out     *bufio.Writer
	format  format
	decoder *Decoder
	left    int64 // rows still to print; negative: all
	omitted int64
	totals  []Total
	index   map[[2]string]int // of totals, by database and table

	described map[*rowchange.Table]*Table // the tables that WriteChange has converted

	source, decoded *Table   // the table of the last row, as given and in UTF-8
	total           int      // its index in totals
	old, new        [][]byte // buffers for the decoded values

	supplement Supplement
}

// NewWriter returns a Writer that prints to w.
func NewWriter(w io.Writer, o Options) *Writer {
	r := &Writer{out: bufio.NewWriterSize(w, 64<<10), decoder: o.Decoder, left: o.Limit, index: map[[2]string]int{}}
	r.described = map[*rowchange.Table]*Table{}
	switch o.Format {
	case JSON:
		r.format = &jsonFormat{out: r.out, head: o.Head}
	case CSV:
		r.format = &csvFormat{out: NewCSV(r.out, o.ProtectFormulas, o.Messages), wide: o.OneTable, messages: o.Messages}
	default:
		examplesOnly := o.HasEffect && o.Limit == DefaultLimit
		r.format = &terminalFormat{out: r.out, title: o.Title, examplesOnly: examplesOnly}
		if examplesOnly {
			r.left = 0
		} else if o.Limit == DefaultLimit {
			r.left = terminalRows
		}
	}
	return r
}

// Declare lists a table in the totals, and its columns in the header of CSV, even if it has no changed rows.
func (w *Writer) Declare(t *Table) error {
	if t == w.source {
		return nil
	}
	decoded, err := w.decoder.table(t)
	if err != nil {
		return err
	}
	name := [2]string{decoded.Database, decoded.Name}
	total, ok := w.index[name]
	if !ok {
		total, w.index[name] = len(w.totals), len(w.totals)
		w.totals = append(w.totals, Total{Database: decoded.Database, Table: decoded.Name})
	}
	w.source, w.decoded, w.total = t, decoded, total
	return w.format.table(decoded)
}

// Write counts a row, and prints it unless the limit is reached. It does not keep the row's values.
func (w *Writer) Write(r Row) error {
	if err := w.Declare(r.Table); err != nil {
		return err
	}
	total, n := &w.totals[w.total], len(r.Table.Columns)
	switch {
	case r.Kind == Insert && len(r.New) == n:
		total.Inserted++
	case r.Kind == Update && len(r.Old) == n && len(r.New) == n:
		total.Updated++
	case r.Kind == Delete && len(r.Old) == n:
		total.Deleted++
	default:
		return fmt.Errorf("%s of %s has %d old and %d new values for %d columns", r.Kind, w.decoded.Name, len(r.Old), len(r.New), n)
	}
	if w.left == 0 {
		w.omitted++
		return nil
	}
	if w.left > 0 {
		w.left--
	}
	var err error
	if w.old, err = w.decoder.Values(w.old[:0], r.Table.Encoding, r.Old); err != nil {
		return err
	}
	if w.new, err = w.decoder.Values(w.new[:0], r.Table.Encoding, r.New); err != nil {
		return err
	}
	return w.format.row(Row{Table: w.decoded, Kind: r.Kind, Old: w.old, New: w.new, Replaced: r.Replaced})
}

// Finish completes the output. If a table is unreadable, the output says so and Finish returns an error.
func (w *Writer) Finish(s Summary) error {
	s.Notes = append(s.Notes[:len(s.Notes):len(s.Notes)], w.decoder.Notes()...)
	if err := w.format.finish(report{Summary: s, supplement: w.supplement, totals: w.totals, omitted: w.omitted}); err != nil {
		return err
	}
	if err := w.out.Flush(); err != nil {
		return err
	}
	return Incomplete(s.Unreadable)
}

// Abort ends the output after an error, which it returns.
func (w *Writer) Abort(cause error) error {
	w.format.abort(cause)
	_ = w.out.Flush() // the cause matters more
	return cause
}

// Incomplete returns the error of an answer that lacks these tables, or nil if there are none.
func Incomplete(tables []Unreadable) error {
	if len(tables) == 0 {
		return nil
	}
	var list []string
	for _, t := range tables {
		list = append(list, Escape(fmt.Sprintf("%s (%s)", fullName(t.Database, t.Table), t.Reason)))
	}
	return fmt.Errorf("the result is incomplete: could not read %s", strings.Join(list, ", "))
}

func fullName(database, table string) string {
	if database == "" || table == "" {
		return database + table
	}
	return database + "." + table
}
