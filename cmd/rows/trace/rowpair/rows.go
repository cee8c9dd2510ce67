package rowpair

import (
	"bufio"
	"bytes"
	"os"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/spoolfile"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file holds changes until both sides of a comparison have been read. Their values are in a temporary file, and can be
// read in any order.

// File is the temporary file that all Rows share.
type File struct {
	file *os.File
	w    *bufio.Writer
	size int64
}

// NewFile returns an empty file, which the caller closes.
func NewFile() (*File, error) {
	file, err := spoolfile.Create()
	if err != nil {
		return nil, err
	}
	return &File{file: file, w: bufio.NewWriterSize(file, 1<<16)}, nil
}

// Close removes the file.
func (f *File) Close() error { return f.file.Close() }

// Rows keeps the changes of one partition tree. Those of a drop or a load differ only in their tuples, so they share a
// template, and the rest of them is in a file.
type Rows struct {
	Table *rowchange.Table       // nil if there are no changes
	First *rowchange.Transaction // the oldest one that made a change
	Last  *rowchange.Transaction // the newest one

	file      *File
	rows      []heldRow
	templates map[heldOrigin]*rowchange.Change
}

// heldOrigin is what the changes with one template have in common.
type heldOrigin struct {
	table *rowchange.Table
	kind  rowchange.Kind
	xid   pg.TransactionID
	at    pg.LSN
}

// heldRow is what stays in memory of one change. Its record in the file has the stored tuple, and then the printed
// values.
type heldRow struct {
	template   *rowchange.Change
	start, end int64 // in the file; equal if the template is the change itself
	tid        heap.TID
	xmin       pg.TransactionID
}

// hasOneVersion reports whether a change only inserts or only deletes one tuple. A step is the net effect of
// consecutive writes, so a deletion may include updates. Its first version, From, then differs from the row's Last.
func hasOneVersion(c *rowchange.Change) bool {
	if len(c.Steps) != 1 || c.Kind == rowchange.Update {
		return false
	}
	from := c.Steps[0].From
	return c.Kind == rowchange.Insert || (from.Table == c.Last.Table && from.TID == c.Last.TID && from.At == c.Last.At)
}

// Add appends a change that a transaction made. It must have been read with rowchange.Filter.Lives.
func (h *Rows) Add(file *File, c rowchange.Change, by *rowchange.Transaction) error {
	if h.Table == nil {
		*h = Rows{Table: c.Table.Top(), First: by, Last: by, file: file, templates: map[heldOrigin]*rowchange.Change{}}
	}
	if by.End < h.First.End {
		h.First = by
	}
	if by.End > h.Last.End {
		h.Last = by
	}
	if !hasOneVersion(&c) {
		h.rows = append(h.rows, heldRow{template: &c})
		return nil
	}
	origin := heldOrigin{c.Table, c.Kind, c.XID, c.Steps[0].At}
	if h.templates[origin] == nil {
		h.templates[origin] = &c
	}
	// An insertion has no Old and a deletion no New, so the record has one set of values.
	fields := [][]byte{c.Last.Tuple}
	fields = append(fields, c.Old...)
	fields = append(fields, c.New...)
	n, err := file.w.Write(spoolfile.AppendRecord(file.w.AvailableBuffer(), fields))
	h.rows = append(h.rows, heldRow{
		template: h.templates[origin],
		start:    file.size,
		end:      file.size + int64(n),
		tid:      c.Last.TID,
		xmin:     c.Last.Xmin,
	})
	file.size += int64(n)
	return err
}

func (h *Rows) len() int { return len(h.rows) }

// get returns a change by its index, which it rebuilds from its template and its record. Only Steps and Last locate its
// tuples.
func (h *Rows) get(n int) (rowchange.Change, error) {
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
	c.Last.TID = row.tid
	c.Last.Xmin = row.xmin
	c.Last.Tuple = fields[0]
	step := c.Steps[0]
	if c.Kind == rowchange.Insert {
		step.New = fields[1:]
		step.To = c.Last
	} else {
		step.Old = fields[1:]
		step.From = c.Last
	}
	return rowchange.Change{
		Table: c.Table, Kind: c.Kind, XID: c.XID, Link: c.Link, Old: step.Old, New: step.New, Steps: []rowchange.Step{step}, Last: c.Last,
	}, nil
}

// Each passes on the changes with their indexes.
func (h *Rows) Each(fn func(int, rowchange.Change) error) error {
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
