package rowhistory

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"everpage/cmd/internal/values"
	"everpage/cmd/rows/change/rowout"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file prints a History for a terminal, or as JSON or CSV.

// terminalLimit is how many versions a terminal shows by default.
const terminalLimit = 20

// report is a History in UTF-8, and its JSON form.
type report struct {
	rowout.Span
	Database string         `json:"database"`
	Table    string         `json:"table"`
	Total    int            `json:"total"`
	Versions []shownVersion `json:"versions"`
	Notes    []string       `json:"notes"`
}

// shownVersion is one version in a report. XID, Time and LSN are zero if no commit made it: at the start of the span,
// and for a dropped database.
type shownVersion struct {
	XID  pg.TransactionID `json:"xid,omitzero"`
	Time time.Time        `json:"time,omitzero"`
	LSN  pg.LSN           `json:"commit_lsn,omitzero"`
	Kind Kind             `json:"kind"`
	Row  rowout.Object    `json:"row"`
	Note string           `json:"note,omitempty"`
	Show string           `json:"show,omitempty"` // the command that shows its transaction

	numbers []int // of the columns in Row
}

// Print writes the newest versions that o.Limit allows. flags are appended to the commands that it suggests.
func (h *History) Print(w io.Writer, span rowout.Span, o rowout.Options, flags string) error {
	r, err := h.decode(span, o.Decoder)
	if err != nil {
		return err
	}
	for i, v := range r.Versions {
		if v.LSN != 0 {
			r.Versions[i].Show = fmt.Sprint("everpage changes --xid ", v.XID, flags)
		}
	}
	leads := leadsOf(r.Versions)
	// DefaultLimit means that the user gave no --limit. JSON and CSV then have all versions.
	if o.Limit == rowout.DefaultLimit && o.Format == rowout.Terminal {
		o.Limit = terminalLimit
	}
	var previous shownVersion
	if o.Limit != rowout.DefaultLimit && o.Limit < int64(r.Total) {
		omitted := r.Total - int(o.Limit)
		previous, r.Versions = r.Versions[omitted-1], r.Versions[omitted:]
	}
	out := bufio.NewWriter(w)
	switch o.Format {
	case rowout.JSON:
		e := json.NewEncoder(out)
		e.SetIndent("", "  ")
		err = e.Encode(r)
	case rowout.CSV:
		return r.printCSV(out, o)
	default:
		err = r.printTable(out, h.Key, previous)
		printLeads(out, leads)
	}
	return errors.Join(err, out.Flush())
}

// decode converts the history from the database's encoding to UTF-8.
func (h *History) decode(span rowout.Span, d *rowout.Decoder) (r *report, err error) {
	text := func(s string) string {
		if err == nil {
			s, err = d.Text(h.Encoding, s)
		}
		return s
	}
	r = &report{
		Span: span, Database: pg.Text(h.Table.Database), Table: text(pgcatalog.RelName{Schema: h.Table.Schema, Relation: h.Table.Relation}.String()),
		Total: len(h.Versions), Versions: []shownVersion{}, Notes: append([]string{}, h.Notes...),
	}
	for _, v := range h.Versions {
		shown := shownVersion{XID: v.Commit.XID, LSN: v.Commit.End, Kind: v.Kind, Note: text(v.Note), numbers: v.Numbers}
		if v.Commit.End != 0 {
			shown.Time = v.Commit.Time.Time().UTC()
		}
		for _, name := range v.Columns {
			shown.Row.Names = append(shown.Row.Names, text(name))
		}
		if err != nil {
			return nil, err
		}
		shown.Row.Values, err = d.Values(nil, h.Encoding, v.Values)
		r.Versions = append(r.Versions, shown)
	}
	r.Notes = append(r.Notes, d.Notes()...)
	return r, err
}

// printCSV writes a field for each column that the table had in any version. Messages follow the last line, since both
// may go to one terminal.
func (r *report) printCSV(w *bufio.Writer, o rowout.Options) error {
	header := []string{"xid", "time", "commit_lsn", "kind", "note"}
	for _, v := range r.Versions {
		for _, name := range v.Row.Names {
			if !slices.Contains(header, "row."+name) {
				header = append(header, "row."+name)
			}
		}
	}
	var warnings strings.Builder
	csv := rowout.NewCSV(w, o.ProtectFormulas, &warnings)
	if err := csv.Strings(header...); err != nil {
		return err
	}
	for _, v := range r.Versions {
		fields := make([][]byte, len(header))
		if v.LSN != 0 {
			fields[0], fields[1], fields[2] = fmt.Append(nil, v.XID), v.Time.AppendFormat(nil, time.RFC3339Nano), []byte(v.LSN.String())
		}
		fields[3] = []byte(v.Kind)
		if v.Note != "" {
			fields[4] = []byte(v.Note)
		}
		for i, name := range v.Row.Names {
			fields[slices.Index(header, "row."+name)] = v.Row.Values[i]
		}
		if err := csv.Write(fields...); err != nil {
			return err
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Fprint(o.Messages, warnings.String())
	for _, note := range r.Notes {
		fmt.Fprintln(o.Messages, "note:", rowout.Escape(note))
	}
	return nil
}

// printTable writes the report for a terminal. previous is the version before the first that is shown, if the limit
// omitted any.
func (r *report) printTable(w io.Writer, key []Condition, previous shownVersion) error {
	fmt.Fprintf(w, "Versions of %s in %s %s\n\n", formatKey(key), rowout.Escape(r.Database+"."+r.Table), r.Span)
	switch {
	case r.Total == 0:
		fmt.Fprintln(w, "No row had this key.")
		if slices.ContainsFunc(key, Condition.mayHaveLostApostrophe) {
			fmt.Fprintln(w, `If a value has an apostrophe, keep the shell from removing it with double quotes: "name='O''Brien'"`)
		}
	case len(r.Versions) < r.Total:
		fmt.Fprintf(w, "(the newest %d of %d versions; use --limit, -o csv or -o json for more)\n", len(r.Versions), r.Total)
	}
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	for i, v := range r.Versions {
		if i == 0 {
			fmt.Fprintln(t, "TIME\tXID\tKIND\tROW")
		}
		at, xid := "-", "-"
		if v.LSN != 0 {
			at, xid = values.Time(pg.TimestampOf(v.Time)), fmt.Sprint(v.XID)
		}
		fmt.Fprintf(t, "%s\t%s\t%s\t%s\n", at, xid, v.Kind, v.describe(previous))
		previous = v
	}
	if err := t.Flush(); err != nil {
		return err
	}
	if len(r.Notes) > 0 {
		fmt.Fprintln(w)
	}
	for _, note := range r.Notes {
		fmt.Fprintln(w, "note:", rowout.Escape(note))
	}
	return nil
}

// describe shows a whole row, or how it differs from the previous version.
func (v *shownVersion) describe(previous shownVersion) string {
	var parts []string
	difference := v.Kind == Update || v.Kind == Rewritten
	for i, name := range v.Row.Names {
		value := v.Row.Values[i]
		j := slices.Index(previous.numbers, v.numbers[i])
		if difference && j >= 0 && previous.Row.Names[j] != name {
			parts = append(parts, rowout.Escape(previous.Row.Names[j]+" renamed to "+name))
		}
		switch {
		case !difference:
			parts = append(parts, rowout.Escape(name)+"="+rowout.Value(value))
		case j < 0:
			parts = append(parts, rowout.Escape(name)+": (added) -> "+rowout.Value(value))
		case !rowout.Equal(previous.Row.Values[j], value):
			parts = append(parts, rowout.Escape(name)+": "+rowout.Transition(previous.Row.Values[j], value))
		}
	}
	for j, name := range previous.Row.Names {
		if difference && !slices.Contains(v.numbers, previous.numbers[j]) {
			parts = append(parts, rowout.Escape(name)+": "+rowout.Value(previous.Row.Values[j])+" -> (dropped)")
		}
	}
	text := strings.Join(parts, ", ")
	if v.Note != "" {
		text = strings.TrimSpace(text + "  (" + rowout.Escape(v.Note) + ")")
	}
	return text
}
