package rowout

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// This file prints rows as CSV that COPY can read.

// CSVWriter writes CSV as COPY does: NULL is an empty field, and the empty string is "". encoding/csv cannot tell
// the two apart.
type CSVWriter struct {
	out      io.Writer
	protect  bool
	warnings io.Writer // nil once it has warned
	line     []byte
}

// NewCSV returns a CSVWriter that writes each line to w at once. With protectFormulas, a value that a spreadsheet would
// evaluate gets a leading apostrophe. Otherwise the first such value is reported to warnings, if that is not nil.
func NewCSV(w io.Writer, protectFormulas bool, warnings io.Writer) *CSVWriter {
	return &CSVWriter{out: w, protect: protectFormulas, warnings: warnings}
}

// Strings writes a line without NULLs.
func (c *CSVWriter) Strings(fields ...string) error {
	values := make([][]byte, len(fields))
	for i, f := range fields {
		values[i] = append([]byte{}, f...)
	}
	return c.Write(values...)
}

// Write writes a line. A nil field is NULL.
func (c *CSVWriter) Write(fields ...[]byte) error {
	b := c.line[:0]
	for i, f := range fields {
		if i > 0 {
			b = append(b, ',')
		}
		if c.protect && isFormula(f) {
			f = append([]byte{'\''}, f...)
		} else if !c.protect && c.warnings != nil && isFormula(f) {
			fmt.Fprintln(c.warnings, "warning: a spreadsheet would evaluate some of these values as formulas; use --protect-formulas for a file that people open")
			c.warnings = nil
		}
		// COPY would take an unquoted \. for the end of the data.
		// Some spreadsheets also split at semicolons and tabs.
		if f == nil || len(f) > 0 && !bytes.ContainsAny(f, "\",;\t\r\n") && string(f) != `\.` {
			b = append(b, f...)
			continue
		}
		b = append(append(append(b, '"'), bytes.ReplaceAll(f, []byte(`"`), []byte(`""`))...), '"')
	}
	c.line = append(b, '\n')
	_, err := c.out.Write(c.line)
	return err
}

// Abort marks the output as incomplete. CSV has no end marker, so the last line opens a quotation that is never closed.
func (c *CSVWriter) Abort(cause error) {
	fmt.Fprintf(c.out, "\"ERROR: this output is incomplete: %s\n", strings.ReplaceAll(Escape(cause.Error()), `"`, `'`))
}

var number = regexp.MustCompile(`^[-+]?[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?$`)

// isFormula reports whether a spreadsheet might evaluate a value. A signed number is harmless.
func isFormula(value []byte) bool {
	trimmed := bytes.TrimLeft(value, " ")
	return len(trimmed) > 0 && strings.IndexByte("=+-@\t\r\n", trimmed[0]) >= 0 && !number.Match(value)
}

// csvFormat prints a line for each row if it is wide, and otherwise a line for each value.
//
// Only rows with the same columns can share a wide header. An update of (1, 100) to (1, 0) looks like this:
//
//	wide:  database,table,kind,old.id,old.credit,new.id,new.credit
//	       shop,public.users,update,1,100,1,0
//	long:  database,table,kind,row,column,old,new
//	       shop,public.users,update,1,id,1,1
//	       shop,public.users,update,1,credit,100,0
//
// The commands ask for the wide form when the user names a table. Old rows lack the Added columns, and new rows the
// Dropped ones.
type csvFormat struct {
	out      *CSVWriter
	wide     bool
	messages io.Writer
	header   []string
	old, new []int // where the columns of the current table are in a wide line; -1: nowhere
	fields   [][]byte
	rows     int64
}

// open writes the header, unless that was done before. A wide one has the columns of the first table.
func (f *csvFormat) open(t *Table) error {
	if f.header != nil {
		return nil
	}
	f.header = []string{"database", "table", "kind"}
	if !f.wide {
		f.header = append(f.header, "row", "column", "old", "new")
		return f.out.Strings(f.header...)
	}
	for _, c := range t.Columns {
		if !c.Added {
			f.header = append(f.header, "old."+c.Name)
		}
	}
	for _, c := range t.Columns {
		if !c.Dropped {
			f.header = append(f.header, "new."+c.Name)
		}
	}
	return f.out.Strings(f.header...)
}

// table finds a table's columns in a wide header by their names, and fails if one has no place there.
func (f *csvFormat) table(t *Table) error {
	if err := f.open(t); err != nil || !f.wide {
		return err
	}
	f.old, f.new = f.old[:0], f.new[:0]
	for _, c := range t.Columns {
		before, after := -1, -1
		if !c.Added {
			before = slices.Index(f.header, "old."+c.Name)
		}
		if !c.Dropped {
			after = slices.Index(f.header, "new."+c.Name)
		}
		if before < 0 && !c.Added || after < 0 && !c.Dropped {
			return fmt.Errorf("column %q of %s is not in the header of the CSV output; use -o json", c.Name, Escape(t.Name))
		}
		f.old, f.new = append(f.old, before), append(f.new, after)
	}
	return nil
}

func (f *csvFormat) row(r Row) error {
	f.rows++
	f.fields = append(f.fields[:0], []byte(r.Table.Database), []byte(r.Table.Name), []byte(r.Kind))
	f.fields = append(f.fields, make([][]byte, len(f.header)-len(f.fields))...)
	if !f.wide {
		f.fields[3] = strconv.AppendInt(nil, f.rows, 10)
	}
	for i, c := range r.Table.Columns {
		var before, after []byte
		if r.Kind != Insert && !c.Added {
			before = r.Old[i]
		}
		if r.Kind != Delete && !c.Dropped {
			after = r.New[i]
		}
		if !f.wide {
			if err := f.out.Write(append(f.fields[:4], []byte(c.Name), before, after)...); err != nil {
				return err
			}
			continue
		}
		if before != nil {
			f.fields[f.old[i]] = before
		}
		if after != nil {
			f.fields[f.new[i]] = after
		}
	}
	if f.wide || len(r.Table.Columns) == 0 {
		return f.out.Write(f.fields...)
	}
	return nil
}

func (f *csvFormat) finish(r report) error {
	if err := f.open(&Table{}); err != nil {
		return err
	}
	// Unreadable tables must keep the file from loading as if it were complete. Writer.Finish returns the error.
	if err := Incomplete(r.Unreadable); err != nil {
		f.out.Abort(err)
	}
	if r.omitted > 0 {
		r.Notes = append(r.Notes, fmt.Sprintf("--limit left out %s", countRows(r.omitted)))
	}
	printRemarks(f.messages, r.Summary)
	return nil
}

func (f *csvFormat) abort(cause error) { f.out.Abort(cause) }
