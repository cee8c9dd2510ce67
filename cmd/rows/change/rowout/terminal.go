package rowout

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"
)

// This file prints totals and the first rows for a person. Values are the users' data, so they are escaped and shortened.

// Escape makes text safe to print on one line of a terminal: control characters, invisible formatting characters and
// invalid bytes are written as in Go or C.
func Escape(text string) string {
	var b strings.Builder
	for text != "" {
		r, n := utf8.DecodeRuneInString(text)
		switch i := strings.IndexRune("\n\r\t", r); {
		case i >= 0:
			b.WriteString(`\` + "nrt"[i:i+1])
		case n == 1 && (r == utf8.RuneError || !unicode.IsGraphic(r)):
			fmt.Fprintf(&b, `\x%02x`, text[0])
		case unicode.IsGraphic(r):
			b.WriteRune(r)
		case r <= 0xffff:
			fmt.Fprintf(&b, `\u%04x`, r)
		default:
			fmt.Fprintf(&b, `\U%08x`, r)
		}
		text = text[n:]
	}
	return b.String()
}

const (
	valueWidth   = 60 // characters of a value that a terminal shows
	valueContext = 15 // of them, those before the first difference between two long values
)

const replacedLabel = "(replaced under its key)"

var quoted = strings.NewReplacer(`\`, `\\`, `'`, `''`)

// Value shows a UTF-8 value on a terminal: NULL, a number, or quoted text. Dots outside the quotes mark where a long
// value is cut.
func Value(value []byte) string { return clip("UTF8", value, 0).String() }

// Transition shows "old -> new". Of long values it shows the part where they begin to differ.
func Transition(before, after []byte) string {
	from := nearDifference("UTF8", before, after)
	return clip("UTF8", before, from).String() + " -> " + clip("UTF8", after, from).String()
}

// Equal reports whether two values are the same. NULL is not the empty string.
func Equal(a, b []byte) bool { return (a == nil) == (b == nil) && bytes.Equal(a, b) }

// terminalFormat holds the rows back, so that the totals come first.
type terminalFormat struct {
	out     *bufio.Writer
	title   string
	current *Table
	rows    bytes.Buffer

	examplesOnly bool // the examples of the net effect take the place of the rows
}

func (*terminalFormat) table(*Table) error { return nil }

// row adds a line to the held rows. An insert or a delete shows all values. An update shows the key, or without one all
// unchanged values, and then each change.
func (f *terminalFormat) row(r Row) error {
	if f.current == nil || f.current.Database != r.Table.Database || f.current.Name != r.Table.Name {
		fmt.Fprintf(&f.rows, "\n%s\n", Escape(fullName(r.Table.Database, r.Table.Name)))
	}
	f.current = r.Table
	keyed := slices.ContainsFunc(r.Table.Columns, func(c Column) bool { return c.Key })
	var same, changed []string
	for i, c := range r.Table.Columns {
		name := Escape(c.Name)
		switch {
		// Old rows lack the Added columns, and new rows the Dropped ones. A drop is reported once, as an event.
		case c.Added && r.Kind == Delete, c.Dropped && r.Kind != Delete:
		case r.Kind == Insert:
			same = append(same, name+"="+Value(r.New[i]))
		case r.Kind == Delete:
			same = append(same, name+"="+Value(r.Old[i]))
		case c.Added:
			changed = append(changed, name+": (added) -> "+Value(r.New[i]))
		case !Equal(r.Old[i], r.New[i]):
			changed = append(changed, name+": "+Transition(r.Old[i], r.New[i]))
		case c.Key || !keyed:
			same = append(same, name+"="+Value(r.Old[i]))
		}
	}
	parts := slices.DeleteFunc([]string{string(r.Kind), strings.Join(same, ", "), strings.Join(changed, ", ")}, func(s string) bool { return s == "" })
	if r.Replaced {
		parts = append(parts, replacedLabel)
	}
	fmt.Fprintf(&f.rows, "  %s\n", strings.Join(parts, "  "))
	return nil
}

func (f *terminalFormat) finish(r report) error {
	if f.title != "" {
		fmt.Fprintf(f.out, "%s\n\n", Escape(f.title))
	}
	switch {
	case f.rows.Len() > 0 || r.omitted > 0:
		t := tabwriter.NewWriter(f.out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(t, "TABLE\tINSERTED\tUPDATED\tDELETED")
		for _, c := range r.totals {
			fmt.Fprintf(t, "%s\t%d\t%d\t%d\n", Escape(fullName(c.Database, c.Table)), c.Inserted, c.Updated, c.Deleted)
		}
		if err := t.Flush(); err != nil {
			return err
		}
	case len(r.Unreadable) > 0:
		fmt.Fprintln(f.out, "The changed rows are not known.")
	case slices.ContainsFunc(r.Events, Event.dropsColumn):
		fmt.Fprintln(f.out, "All rows lost their values in the dropped columns. No other values changed.")
	default:
		fmt.Fprintln(f.out, "No rows changed.")
	}
	f.printRows(r)
	if len(r.Events)+len(r.Notes)+len(r.Unreadable)+len(r.effect().Warnings) > 0 {
		fmt.Fprintln(f.out)
	}
	printRemarks(f.out, r.Summary)
	r.supplement.printLines(f.out)
	if len(r.Choices) > 0 {
		fmt.Fprintln(f.out)
	}
	for _, choice := range r.Choices {
		fmt.Fprintln(f.out, "choice:", Escape(choice))
	}
	if len(r.Next) > 0 {
		fmt.Fprintln(f.out, "\nNext:")
	}
	for _, command := range r.Next {
		fmt.Fprintln(f.out, " ", Escape(command))
	}
	return nil
}

// printRows writes either the examples of the net effect, or its columns and the held rows. A dropped column alone has
// no rows to hold.
func (f *terminalFormat) printRows(r report) {
	if f.examplesOnly || len(r.totals) == 0 {
		r.effect().Print(f.out)
		if slices.ContainsFunc(r.effect().Tables, func(t *TableEffect) bool { return t.Rows > ExampleRows }) && r.omitted > 0 {
			fmt.Fprintln(f.out, "(for more rows, use --limit, -o csv or -o json)")
		}
		return
	}
	r.effect().printColumns(f.out)
	f.out.Write(f.rows.Bytes())
	if r.omitted > 0 {
		fmt.Fprintf(f.out, "(%s not shown; use --limit, -o csv or -o json)\n", countRows(r.omitted))
	}
}

// abort prints nothing: totals of some rows would mislead.
func (*terminalFormat) abort(error) {}

func printRemarks(w io.Writer, s Summary) {
	for _, line := range s.eventLines() {
		fmt.Fprintln(w, Escape(line))
	}
	for _, u := range s.Unreadable {
		fmt.Fprintln(w, Escape("unreadable: "+fullName(u.Database, u.Table)+": "+u.Reason))
	}
	for _, note := range s.Notes {
		fmt.Fprintln(w, "note:", Escape(note))
	}
	s.effect().PrintWarnings(w)
}

func countRows(n int64) string {
	if n == 1 {
		return "1 row"
	}
	return fmt.Sprint(n, " rows")
}
