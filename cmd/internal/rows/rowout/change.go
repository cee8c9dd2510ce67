package rowout

import (
	"slices"

	"everpage/cmd/internal/rows/rowchange"
)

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
	return w.Write(Row{Table: t, Kind: Kind(c.Kind), Old: c.Old, New: c.New})
}

// FinishReport is Finish for a report of package rowchange. next are the commands to paste.
func (w *Writer) FinishReport(r *rowchange.Report, next ...string) (err error) {
	decode := func(encoding, text string) string {
		if err == nil {
			text, err = w.decoder.Text(encoding, text)
		}
		return text
	}
	s := Summary{Next: next}
	for _, e := range r.Events {
		s.Events = append(s.Events, Event{Kind: string(e.Kind), Database: decode("", e.Database), Table: decode(e.Encoding, e.Table)})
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
