package undo

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"strconv"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/spoolfile"
	"everpage/cmd/internal/rows/sqlscript"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// What the undo does to a row, in the action column of the temporary tables.
const (
	insertRow = 'i'
	updateRow = 'u'
	deleteRow = 'd'
)

// rowState is what has become of a change.
type rowState byte

const (
	rowPending    rowState = iota
	rowUndone              // by an undo that still stands
	rowVoid                // the selected changes cancel each other
	rowGone                // the row has been deleted since, so one with its key is another row
	rowLost                // the row may still exist, but with another key or in an unknown place
	rowRenumbered          // it was deleted before a rewrite reassigned the keys of its table
)

// row is the net change of a row, with what the history knows about its other writers.
type row struct {
	rowchange.Change
	state     rowState
	place     heap.TID         // of the row at Plan.Now, if it exists
	untouched pg.TransactionID // the xmin of the row if nobody has written it since
	writer    pg.TransactionID // another transaction that wrote it in between or since; 0 if none is known
	written   []bool           // by column, or nil: another transaction wrote it, so it is not reverted
	stuck     []bool           // by column, or nil: an earlier selected change of it cannot be reverted
}

// batch is the spooled rows of one table or partition tree.
type batch struct {
	owner  *Plan
	table  *rowchange.Table
	leaves map[pg.Oid]*rowchange.Table // the tables that held the rows
	alone  map[pg.Oid]*rowchange.Table // partitions with inserts or deletes that are selected without their table

	replaced sqlscript.Ranges // the numbers of the updates that pair two different rows with the same key
	recent   sqlscript.Ranges // those of the rows whose old versions are newer than the first transaction

	rescueXID  pg.TransactionID // before which rescue finds the table intact
	formerName string           // at that time

	actions        map[byte]int64
	updated        []bool // by column: an update changed it
	rows, selected int64
	start, end     int64 // in the file
}

// The fields of a spooled row. The old and the new value of each column follow; the old one only if it differs.
const (
	flagsField   = iota // its action, its rowState, and 1 if --table selects it
	leavesField         // the OIDs of the tables that had the new and the old version
	writersField        // untouched and writer, as COPY text
	placeField          // the block, item and xmin of the row at Plan.Now
	marksField          // a byte for each column
	valuesField
)

// The bits of a column's mark.
const (
	markDiffers = 1 << iota
	markWritten
	markStuck
)

// spooler writes the plan's file.
type spooler struct {
	*Plan
	w       *bufio.Writer
	size    int64
	current *batch
	pending []row
	bytes   int // of the values in pending
	fields  [][]byte
}

// spool reads the changes to all tables. Those that are not selected are counted, and may be parents of those that are.
func (p *Plan) spool(ctx context.Context) (_ *rowchange.Report, err error) {
	if p.file, err = spoolfile.Create(); err != nil {
		return nil, err
	}
	if len(p.Set.Transactions) > 1 {
		if p.atStart, err = p.snapshotAt(ctx, p.Set.First().Start); err != nil {
			return nil, err
		}
	}
	s := &spooler{Plan: p, w: bufio.NewWriterSize(p.file, 1<<16), fields: make([][]byte, valuesField)}
	filter := rowchange.Filter{DroppedColumns: true, Progress: p.Progress}
	report, err := p.Source.NetChanges(ctx, p.Set, filter, func(c rowchange.Change) error { return s.add(ctx, c) })
	if err == nil {
		err = s.flush(ctx)
	}
	if err != nil {
		return nil, err
	}
	return report, s.w.Flush()
}

func (s *spooler) add(ctx context.Context, c rowchange.Change) error {
	const maxRows, maxBytes = 4096, 16 << 20
	top := c.Table.Top()
	next := s.current == nil || idOf(s.current.table) != idOf(top)
	if next || len(s.pending) == maxRows || s.bytes > maxBytes {
		if err := s.flush(ctx); err != nil {
			return err
		}
	}
	if next {
		if s.selected == nil {
			if err := s.useDatabase(top.DatabaseOID, top.Database); err != nil {
				return err
			}
		}
		s.current = &batch{
			owner: s.Plan, table: top, rescueXID: c.XID, formerName: top.String(), start: s.size, updated: make([]bool, len(top.Columns)),
			leaves: map[pg.Oid]*rowchange.Table{}, alone: map[pg.Oid]*rowchange.Table{}, actions: map[byte]int64{},
		}
		s.batches, s.wrote = append(s.batches, s.current), append(s.wrote, rowout.Total{Database: top.Database, Table: top.String()})
	}
	switch total := &s.wrote[len(s.wrote)-1]; c.Kind {
	case rowchange.Insert:
		total.Inserted++
	case rowchange.Update:
		total.Updated++
	case rowchange.Delete:
		total.Deleted++
	}
	if s.objects.keeps(&c) {
		return nil
	}
	s.pending = append(s.pending, row{Change: c, untouched: c.NewXmin})
	for _, values := range [...][][]byte{c.Old, c.New} {
		for _, v := range values {
			s.bytes += len(v) + 24
		}
	}
	return nil
}

func (s *spooler) flush(ctx context.Context) error {
	rows := s.pending
	if s.pending, s.bytes = rows[:0], 0; len(rows) == 0 {
		return nil
	}
	if !s.current.table.Materialized {
		if err := s.history.resolve(ctx, rows); err != nil {
			return err
		}
	}
	for i := range rows {
		if r := &rows[i]; r.state == rowUndone && s.selectsTable(r.Table) {
			s.alreadyUndone++
		} else if r.state != rowUndone && r.state != rowVoid {
			if err := s.write(r); err != nil {
				return err
			}
		}
	}
	return nil
}

// write appends a row to the current batch, unless it only gained values in new columns.
func (s *spooler) write(r *row) error {
	b, action := s.current, byte(updateRow)
	switch r.Kind {
	case rowchange.Insert:
		action = deleteRow
	case rowchange.Delete:
		action = insertRow
	}
	f, marks, lost := s.fields[:valuesField], s.fields[marksField][:0], action != updateRow
	for i, c := range b.table.Columns {
		j := r.position(b.table, i)
		if j < 0 && !c.Added && action != deleteRow {
			return b.refuse("%s lacks column %s of its table", rowout.Escape(r.Table.String()), rowout.Escape(c.Name))
		}
		before, after, mark := element(r.Old, j), element(r.New, j), byte(0)
		if c.Added && r.Unwritten { // any other value is another transaction's
			after = element(r.Table.Columns, j).Missing
		}
		existed := !c.Added || before != nil // another transaction may have stored a value in a new column
		if existed && (action == insertRow || action == updateRow && (c.Dropped || !rowout.Equal(before, after))) {
			mark, b.updated[i] = markDiffers, b.updated[i] || action == updateRow || c.Added
		} else {
			before = nil
		}
		if element(r.stuck, j) {
			mark |= markStuck
		}
		lost = lost || mark != 0
		if element(r.written, j) {
			mark |= markWritten
		}
		f, marks = append(f, before, after), append(marks, mark)
	}
	if s.fields, f[marksField] = f, marks; !lost {
		return nil
	}

	selected := byte(0)
	if s.selectsTable(r.Table) || s.selectsTable(b.table) {
		if selected = 1; action != updateRow && !s.selectsTable(b.table) {
			b.alone[r.Table.OID] = r.Table
		}
	}
	if b.rows++; r.Replaced && action == updateRow {
		b.replaced.Add(b.rows)
	}
	if s.atStart != nil && action != deleteRow && s.atStart.lacks(cmp.Or(element(r.Earlier, 0).OldXmin, r.OldXmin)) {
		b.recent.Add(b.rows)
	}
	b.actions[action]++
	b.selected += int64(selected)
	f[flagsField], f[leavesField], f[writersField] = append(f[flagsField][:0], action, byte(r.state), selected), f[leavesField][:0], f[writersField][:0]
	for _, leaf := range [...]*rowchange.Table{r.Table, cmp.Or(r.Moved, r.Table)} {
		b.leaves[leaf.OID], f[leavesField] = leaf, binary.LittleEndian.AppendUint32(f[leavesField], leaf.OID)
	}
	for _, n := range [...]uint64{uint64(r.untouched), uint64(r.writer)} {
		f[writersField] = strconv.AppendUint(append(f[writersField], '\t'), n, 10)
	}
	f[placeField] = appendPlace(f[placeField][:0], r.place, r.untouched)
	n, err := s.w.Write(spoolfile.AppendRecord(s.w.AvailableBuffer(), f))
	s.size += int64(n)
	b.end = s.size
	return err
}

// position returns the index in the row of column i of its partition tree, or -1. A partition that the transactions
// dropped or created has missed some of their DDL.
func (r *row) position(top *rowchange.Table, i int) int {
	c, own := &top.Columns[i], r.Table.Columns
	if r.Table == top || len(own) == len(top.Columns) && own[i].Name == c.Name {
		return i
	}
	return slices.IndexFunc(own, func(o rowchange.Column) bool { return o.Name == c.Name || o.Name == c.OldName })
}

// element returns list[i], or the zero value if there is none.
func element[T any](list []T, i int) (value T) {
	if i >= 0 && i < len(list) {
		value = list[i]
	}
	return value
}
