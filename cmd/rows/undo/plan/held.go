package plan

import (
	"bufio"
	"bytes"
	"os"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/spoolfile"
	"everpage/wal/pg"
)

// This file keeps the rows of a reloaded table (see reload.go) until those of both the dropped table and its successor
// have been read. Their values are in a temporary file, and can be read in any order.

// heldFile is the temporary file that all heldRows share.
type heldFile struct {
	file *os.File
	w    *bufio.Writer
	size int64
}

func newHeldFile() (*heldFile, error) {
	file, err := spoolfile.Create()
	if err != nil {
		return nil, err
	}
	return &heldFile{file: file, w: bufio.NewWriterSize(file, 1<<16)}, nil
}

// heldRows keeps the changes of one partition tree. Those of a drop or a load differ only in their tuples, so they share a
// template, and the rest of them is in a file.
type heldRows struct {
	oid   pg.Oid
	table *rowchange.Table       // nil if there are no changes
	last  *rowchange.Transaction // the newest one that made a change

	file      *heldFile
	rows      []heldRow
	templates map[heldOrigin]*rowchange.Change
}

type heldOrigin struct {
	table *rowchange.Table
	kind  rowchange.Kind
	xid   pg.TransactionID
	at    pg.LSN
}

type heldRow struct {
	template   *rowchange.Change
	start, end int64 // in the file; equal if the template is the change itself
}

// hasOneVersion reports whether a change only inserts or only deletes one tuple.
func hasOneVersion(c *rowchange.Change) bool {
	if len(c.Steps) != 1 || c.Kind == rowchange.Update {
		return false
	}
	from := c.Steps[0].From
	return c.Kind == rowchange.Insert || (from.Table == c.Last.Table && from.TID == c.Last.TID && from.At == c.Last.At)
}

func (h *heldRows) add(file *heldFile, c rowchange.Change, by *rowchange.Transaction) error {
	if h.table == nil {
		*h = heldRows{oid: h.oid, table: c.Table.Top(), last: by, file: file, templates: map[heldOrigin]*rowchange.Change{}}
	}
	if by.End > h.last.End {
		h.last = by
	}
	if !hasOneVersion(&c) {
		h.rows = append(h.rows, heldRow{template: &c})
		return nil
	}
	origin := heldOrigin{c.Table, c.Kind, c.XID, c.Steps[0].At}
	if h.templates[origin] == nil {
		h.templates[origin] = &c
	}
	fields := [][]byte{appendPlace(nil, c.Last.TID, c.Last.Xmin), c.Last.Tuple}
	fields = append(append(fields, c.Old...), c.New...)
	n, err := file.w.Write(spoolfile.AppendRecord(file.w.AvailableBuffer(), fields))
	h.rows = append(h.rows, heldRow{h.templates[origin], file.size, file.size + int64(n)})
	file.size += int64(n)
	return err
}

func (h *heldRows) len() int { return len(h.rows) }

// get returns a change by its index. Of its tuples, only Steps and Last tell.
func (h *heldRows) get(n int) (rowchange.Change, error) {
	row := h.rows[n]
	c := *row.template
	if row.start == row.end {
		return c, nil
	}
	if err := h.file.w.Flush(); err != nil {
		return c, err
	}
	record := make([]byte, row.end-row.start)
	if _, err := h.file.file.ReadAt(record, row.start); err != nil {
		return c, err
	}
	fields, err := spoolfile.ReadRecord(bufio.NewReaderSize(bytes.NewReader(record), len(record)), nil)
	if err != nil {
		return c, err
	}
	c.Last.TID, c.Last.Xmin = parsePlace(fields[0])
	c.Last.Tuple = fields[1]
	step := c.Steps[0]
	if c.Kind == rowchange.Insert {
		step.New = fields[2:]
		step.To = c.Last
	} else {
		step.Old = fields[2:]
		step.From = c.Last
	}
	return rowchange.Change{
		Table: c.Table, Kind: c.Kind, XID: c.XID, Link: c.Link, Old: step.Old, New: step.New, Steps: []rowchange.Step{step}, Last: c.Last,
	}, nil
}

func (h *heldRows) each(fn func(int, rowchange.Change) error) error {
	for n := range h.rows {
		c, err := h.get(n)
		if err != nil {
			return err
		}
		if err := fn(n, c); err != nil {
			return err
		}
	}
	return nil
}
