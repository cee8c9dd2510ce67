package undo

import (
	"bufio"
	"cmp"
	"context"
	"encoding/binary"
	"io"
	"slices"
	"strconv"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/sqlscript"
	"everpage/wal/pg"
)

// What the undo does to a row, in the action column of the temporary tables.
const (
	insertRow = 'i'
	updateRow = 'u'
	deleteRow = 'd'
)

// batch is the spooled rows of one table or partition tree.
type batch struct {
	owner  *Plan
	table  *rowchange.Table
	leaves map[pg.Oid]*rowchange.Table // the tables that held the rows
	alone  map[pg.Oid]*rowchange.Table // partitions with inserts or deletes that are selected without their table

	returned sqlscript.Ranges // the numbers of the updates whose rows were deleted and inserted again on the way

	// coupled says that the transactions gave rows other keys without a trace, so that any deleted row may live on as any
	// inserted one. Undoing only some of those could lose or duplicate rows.
	coupled bool
	// vanished counts the rows that the transactions inserted and deleted, and that others wrote in between; also
	// those that are rowlife.Reversal.Overwritten.
	vanished int64
	// accounted is rowtrace.Tracer.Accounted after the last row.
	accounted bool

	rescueXID  pg.TransactionID // before which rescue finds the table intact
	formerName string           // at that time

	actions        map[byte]int64
	updated        []bool // by column: an update changed it
	rows, selected int64
	start, end     int64 // in the file
}

// The fields of a spooled row. The old and the new value of each column follow; the old one only if it differs.
const (
	flagsField   = iota // its action, its rowlife.State, 1 if --table selects it, and its rowtrace.Fate
	leavesField         // the OIDs of the tables that had the new and the old version
	writersField        // the columns untouched, writer, valid_from and valid_until, as COPY text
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
	filter  rowchange.Filter
	w       *bufio.Writer
	size    int64
	held    *heldFile
	current *batch
	pending []rowchange.Change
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
	p.masked = map[pg.Oid]bool{}
	s := &spooler{Plan: p, w: bufio.NewWriterSize(p.file, 1<<16), fields: make([][]byte, valuesField)}
	s.filter = rowchange.Filter{
		Lives: true, Unchanged: true, DroppedColumns: true, Undos: p.history.tracer.Undos, TrustKeys: p.TrustKeys, Progress: p.Progress,
		Succeeded: func(t *rowchange.Table, dropped *rowchange.Column) bool { return p.mayHaveSuccessor(ctx, t, dropped) },
	}
	if p.EmptyNewTables {
		p.reloads = findReloads(p.Objects)
		if s.held, err = newHeldFile(); err != nil {
			return nil, err
		}
		defer s.held.file.Close()
	}
	report, err := p.netChanges(ctx, s.filter, func(c rowchange.Change) error { return s.addOrHold(ctx, c) })
	if err != nil {
		return nil, err
	}
	if err := s.addReloads(ctx); err != nil {
		return nil, err
	}
	if err := s.flush(ctx); err != nil {
		return nil, err
	}
	return report, s.w.Flush()
}

// mayHaveSuccessor reports whether a column may have the name of a dropped one now. In doubt it does: that only stages rows
// which are not needed.
func (p *Plan) mayHaveSuccessor(ctx context.Context, t *rowchange.Table, dropped *rowchange.Column) bool {
	now, err := p.pastAt(ctx, p.Now.LSN, t.DatabaseOID)
	if err != nil {
		return true
	}
	columns := now.columns[formatOID(t.OID)]
	return columns == nil || slices.ContainsFunc(columns, func(c formerColumn) bool { return c.name == dropped.Name || c.name == dropped.OldName })
}

func (s *spooler) add(ctx context.Context, c rowchange.Change) error {
	const maxRows, maxBytes = 4096, 16 << 20
	top := c.Table.Top()
	if s.masksWriter(&c) {
		s.masked[top.OID] = true
	}
	if !s.filter.Differs(&c) {
		return nil
	}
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
	total := &s.wrote[len(s.wrote)-1]
	switch c.Kind {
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
	s.pending = append(s.pending, c)
	for _, step := range c.Steps {
		for _, values := range [...][][]byte{step.Old, step.New} {
			for _, v := range values {
				s.bytes += len(v) + 24
			}
		}
	}
	return nil
}

// masksWriter reports whether a selected transaction wrote a row that another had written since the first of them.
func (s *spooler) masksWriter(c *rowchange.Change) bool {
	return s.atStart != nil && c.Kind != rowchange.Delete && slices.ContainsFunc(c.Steps, func(step rowchange.Step) bool {
		return step.Kind == rowchange.Update && s.atStart.lacks(step.From.Xmin)
	})
}

func (s *spooler) flush(ctx context.Context) error {
	if len(s.pending) == 0 {
		return nil
	}
	rows, err := s.history.resolve(ctx, s.pending)
	if err != nil {
		return err
	}
	s.current.accounted = s.history.tracer.Accounted()
	for i := range rows {
		r := &rows[i]
		if r.State != rowlife.Undone && r.State != rowlife.Void {
			if err := s.write(r); err != nil {
				return err
			}
			continue
		}
		if r.State == rowlife.Undone && s.selectsTable(r.change.Table) {
			s.alreadyUndone++
		}
		if r.Overwritten || (r.From != 0 && r.Writer != 0) {
			s.current.vanished++
			s.current.coupled = s.current.coupled || r.Overwritten || r.mayLiveOn()
		}
	}
	s.pending = s.pending[:0]
	s.bytes = 0
	return nil
}

// write appends a row to the current batch, unless it only gained values in new columns.
func (s *spooler) write(r *row) error {
	b, c, action := s.current, r.change, byte(updateRow)
	switch r.Kind {
	case rowchange.Insert:
		action = deleteRow
	case rowchange.Delete:
		action = insertRow
	}
	if lost, err := s.setValues(r, action); err != nil || !lost {
		return err
	}
	selected := byte(0)
	if s.selectsTable(c.Table) || s.selectsTable(b.table) {
		selected = 1
		if action != updateRow && !s.selectsTable(b.table) {
			b.alone[c.Table.OID] = c.Table
		}
	}
	b.rows++
	b.actions[action]++
	b.selected += int64(selected)
	if action == updateRow && c.Link == rowlife.Returned {
		b.returned.Add(b.rows)
	}
	b.coupled = b.coupled || (action == insertRow && r.mayLiveOn())

	f := s.fields
	f[flagsField] = append(f[flagsField][:0], action, byte(r.State), selected, byte(r.trace.Fate))
	f[leavesField] = f[leavesField][:0]
	for _, leaf := range [...]*rowchange.Table{c.Table, cmp.Or(c.Moved, c.Table)} {
		b.leaves[leaf.OID] = leaf
		f[leavesField] = binary.LittleEndian.AppendUint32(f[leavesField], leaf.OID)
	}
	f[writersField] = f[writersField][:0]
	for _, n := range [...]int64{int64(r.trace.Xmin), int64(r.Writer), s.offset(r.From), s.offset(r.Until)} {
		f[writersField] = strconv.AppendInt(append(f[writersField], '\t'), n, 10)
	}
	f[placeField] = appendPlace(f[placeField][:0], r.trace.TID, r.trace.Xmin)
	n, err := s.w.Write(spoolfile.AppendRecord(s.w.AvailableBuffer(), f))
	s.size += int64(n)
	b.end = s.size
	return err
}

// setValues fills marksField and the fields after it, and reports whether there is anything to undo.
func (s *spooler) setValues(r *row, action byte) (lost bool, _ error) {
	b, leaf := s.current, r.change.Table
	fields, marks := s.fields[:valuesField], s.fields[marksField][:0]
	lost = action != updateRow
	for i, c := range b.table.Columns {
		j := position(leaf, b.table, i)
		if j < 0 && !c.Added && action != deleteRow {
			return false, b.refuse("%s lacks column %s of its table", rowout.Escape(leaf.String()), rowout.Escape(c.Name))
		}
		before, after, mark := element(r.Old, j), element(r.New, j), byte(0)
		if c.Added && r.change.Unwritten { // any other value is another transaction's
			after = element(leaf.Columns, j).Missing
		}
		existed := !c.Added || before != nil // another transaction may have stored a value in a new column
		updated := action == updateRow && (c.Dropped || !rowout.Equal(before, after))
		if existed && (action == insertRow || updated) {
			mark = markDiffers
			b.updated[i] = b.updated[i] || updated || c.Added
		} else {
			before = nil
		}
		if element(r.Stuck, j) {
			mark |= markStuck
		}
		lost = lost || mark != 0
		if element(r.Written, j) {
			mark |= markWritten
		}
		fields = append(fields, before, after)
		marks = append(marks, mark)
	}
	fields[marksField] = marks
	s.fields = fields
	return lost, nil
}

// offset returns a position as the temporary tables have it: counted from the start of the first selected commit.
func (p *Plan) offset(lsn pg.LSN) int64 { return int64(lsn - p.Set.First().Start) }

// position returns the index in a leaf of column i of its partition tree, or -1. A partition that the transactions
// dropped or created has missed some of their DDL.
func position(leaf, top *rowchange.Table, i int) int {
	c, own := &top.Columns[i], leaf.Columns
	if leaf == top || (len(own) == len(top.Columns) && own[i].Name == c.Name) {
		return i
	}
	return slices.IndexFunc(own, func(o rowchange.Column) bool { return o.Name == c.Name || o.Name == c.OldName })
}

func (b *batch) records() *bufio.Reader {
	return bufio.NewReaderSize(io.NewSectionReader(b.owner.file, b.start, b.end-b.start), 1<<16)
}

// element returns list[i], or the zero value if there is none.
func element[T any](list []T, i int) (value T) {
	if i >= 0 && i < len(list) {
		value = list[i]
	}
	return value
}
