package rowout

import (
	"slices"

	"everpage/cmd/rows/change/rowchange"
)

// This file adapts the results of package rowchange to a Writer.

// WriteChange is Write for a change that package rowchange found.
func (w *Writer) WriteChange(c rowchange.Change) error {
	t, ok := w.described[c.Table]
	if !ok {
		t = &Table{Database: c.Table.Database, Name: c.Table.String(), Encoding: c.Table.Encoding}
		for i, column := range c.Table.Columns {
			t.Columns = append(t.Columns, Column{Name: column.Name, Key: slices.Contains(c.Table.Key, i), Added: column.Added, Dropped: column.Dropped})
		}
		w.described[c.Table] = t
	}
	// A link Breaks if the new version is, or may be, another row that took the key.
	return w.Write(Row{Table: t, Kind: Kind(c.Kind), Old: c.Old, New: c.New, Replaced: c.Kind == rowchange.Update && c.Link.Breaks()})
}

// Event converts an event of package rowchange to UTF-8.
func (d *Decoder) Event(e rowchange.Event) (event Event, err error) {
	event = Event{Kind: string(e.Kind), Table: e.Table, Columns: slices.Clone(e.Columns)}
	names := []*string{&event.Table}
	for i := range event.Columns {
		names = append(names, &event.Columns[i].Name, &event.Columns[i].OldName)
	}
	for _, name := range names {
		if *name, err = d.Text(e.Encoding, *name); err != nil {
			return event, err
		}
	}
	// The name of a database has no known encoding. With "", valid UTF-8 is kept and other bytes are escaped.
	event.Database, err = d.Text("", e.Database)
	return event, err
}

// FinishReport is Finish for a report of package rowchange. next are the commands to paste.
func (w *Writer) FinishReport(r *rowchange.Report, next ...string) error {
	return w.FinishSummary(r, Summary{Next: next})
}

// FinishSummary adds a report of package rowchange to a summary, decodes the summary's effect, and calls Finish.
func (w *Writer) FinishSummary(r *rowchange.Report, s Summary) (err error) {
	if s.Effect != nil {
		if err := s.Effect.Decode(w.decoder); err != nil {
			return w.Abort(err)
		}
	}
	decode := func(encoding, text string) string {
		if err == nil {
			text, err = w.decoder.Text(encoding, text)
		}
		return text
	}
	for _, e := range r.Events {
		event, err := w.decoder.Event(e)
		if err != nil {
			return w.Abort(err)
		}
		s.Events = append(s.Events, event)
	}
	for i, phrase := range s.Objects {
		s.Objects[i] = decode("", phrase)
	}
	for _, u := range r.Unreadable {
		s.Unreadable = append(s.Unreadable, Unreadable{Database: decode("", u.Database), Table: decode(u.Encoding, u.Table), Reason: decode(u.Encoding, u.Reason)})
	}
	for _, note := range r.Notes {
		s.Notes = append(s.Notes, decode("", note))
	}
	if err != nil {
		return w.Abort(err)
	}
	return w.Finish(s)
}
