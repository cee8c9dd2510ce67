package plan

import (
	"bufio"
	"cmp"
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/trace/rowpair"
	"everpage/wal/pg"
)

// This file turns the net changes of the transactions into the rows of batches. The changes arrive table by table. They
// are collected into portions, history.go finds out what remains to be undone of each, and that is spooled: appended to
// the plan's temporary file.

// The limits of a portion.
const (
	portionRows  = 4096
	portionBytes = 16 << 20
)

// endsPortion reports whether a portion with some bytes of values is full, or is of another table than the next change.
func endsPortion(portion []rowchange.Change, bytes int, next *rowchange.Change) bool {
	if len(portion) == 0 {
		return false
	}
	return len(portion) == portionRows || bytes > portionBytes || idOf(portion[0].Table.Top()) != idOf(next.Table.Top())
}

// spooler writes the plan's file.
type spooler struct {
	*planner
	w            *bufio.Writer
	size         int64         // the bytes written so far
	reloadedRows *rowpair.File // the rows of reloaded tables, until they are paired; see reload.go
	current      *Batch
	pending      []rowchange.Change // the portion that flush plans next
	bytes        int                // of the values in pending
	fields       [][]byte           // of the row that is being written; see row.go

	absenceInterruptedBy map[versionID]pg.TransactionID // who inserted a row while it seemed absent; see absence.go
}

// spool reads the changes to all tables. Those that are not selected are counted, and may be parents of those that are.
func (p *planner) spool(ctx context.Context) (_ *rowchange.Report, err error) {
	s, err := p.newSpooler()
	if err != nil {
		return nil, err
	}
	if len(p.Outline.Set.Transactions) > 1 { // only then can another commit come between them; see masksWriter
		if p.StartSnapshot, err = p.SnapshotAt(ctx, p.Outline.Set.First().Start); err != nil {
			return nil, err
		}
	}

	// Updates that changed no value are read too. They need no undo, but masksWriter must see them.
	s.filter = rowchange.Filter{
		Lives: true, IncludeUnchanged: true, IncludeDroppedValues: true,
		Undos: p.history.tracer.Undos, TrustKeys: p.Options.TrustKeys, Progress: p.Options.Progress,
		MayHaveSuccessor: func(t *rowchange.Table, dropped *rowchange.Column) bool { return p.mayHaveSuccessor(ctx, t, dropped) },
	}
	p.reloads = findReloads(p.Outline.Objects)
	if p.Options.EmptyNewTables {
		if s.reloadedRows, err = rowpair.NewFile(); err != nil {
			return nil, err
		}
		defer s.reloadedRows.Close()
	}
	s.absenceInterruptedBy = map[versionID]pg.TransactionID{}
	absences := s.newAbsenceCheck(p.Outline.Set.Last(), s.addOrHold)
	filter := s.filter
	filter.OnCanceled = p.noteCanceled
	report, err := p.Outline.netChanges(ctx, filter, func(c rowchange.Change) error {
		// A claim says that the undo of an older accident relies on a version of a row, which must then stay as it is.
		p.claims.confirm(&c)
		return absences.add(ctx, c)
	})
	if err != nil {
		return nil, err
	}
	if err := absences.flush(ctx); err != nil {
		return nil, err
	}
	if err := s.addReloads(ctx); err != nil {
		return nil, err
	}
	return report, s.finish(ctx)
}

// noteCanceled sets Plan.HasCanceledChanges. Changes that cancel each other within one transaction do not count, since no
// other undo can select only some of them. Those in any table do, as for inScope.
func (p *planner) noteCanceled() {
	p.HasCanceledChanges = len(p.Outline.Set.Transactions) > 1
}

// newSpooler creates the plan's file.
func (p *planner) newSpooler() (*spooler, error) {
	file, err := spoolfile.Create()
	if err != nil {
		return nil, err
	}
	p.file = file
	return &spooler{planner: p, w: bufio.NewWriterSize(file, 1<<16), fields: make([][]byte, valuesField)}, nil
}

// finish follows the last change.
func (s *spooler) finish(ctx context.Context) error {
	if err := s.flush(ctx); err != nil {
		return err
	}
	return s.w.Flush()
}

// mayHaveSuccessor reports whether a column may have the name of a dropped one now. In doubt it does: that only stages rows
// which are not needed.
func (p *planner) mayHaveSuccessor(ctx context.Context, t *rowchange.Table, dropped *rowchange.Column) bool {
	now, err := p.pasts.At(ctx, p.Outline.Now.LSN, t.DatabaseOID)
	if err != nil {
		return true
	}
	columns := now.Columns[formatOID(t.OID)]
	return columns == nil || slices.ContainsFunc(columns, func(c FormerColumn) bool { return c.Name == dropped.Name || c.Name == dropped.OldName })
}

// add takes the next net change, and counts it in Plan.Wrote. Unless the undo keeps the change, it joins the portion.
func (s *spooler) add(ctx context.Context, c rowchange.Change) error {
	top := c.Table.Top()
	if s.masksWriter(&c) {
		s.XminHidesWriters[top.OID] = true
	}
	if !s.filter.Differs(&c) && !s.hasInterruptedAbsence(&c) {
		return nil
	}
	nextTable := s.current == nil || idOf(s.current.Table) != idOf(top)
	if nextTable || endsPortion(s.pending, s.bytes, &c) {
		if err := s.flush(ctx); err != nil {
			return err
		}
	}
	if nextTable {
		if err := s.beginBatch(top, c.XID); err != nil {
			return err
		}
	}
	total := &s.Wrote[len(s.Wrote)-1]
	switch c.Kind {
	case rowchange.Insert:
		total.Inserted++
	case rowchange.Update:
		total.Updated++
	case rowchange.Delete:
		total.Deleted++
	}
	if !s.observeAndKeep(&c) {
		s.current.inScope = s.current.inScope || s.maySelect(c.Table)
		s.pending = append(s.pending, c)
		s.bytes += memoryOf(&c)
	}
	return nil
}

// beginBatch makes a new current batch for a table. xid is the transaction of its first change.
func (s *spooler) beginBatch(top *rowchange.Table, xid pg.TransactionID) error {
	if !s.HasTableFilter() { // or else the named tables have decided
		if err := s.useDatabase(top.DatabaseOID, top.Database); err != nil {
			return err
		}
	}
	s.current = &Batch{
		Table:                   top,
		Leaves:                  map[pg.Oid]*rowchange.Table{},
		Actions:                 map[Action]int64{},
		Updated:                 make([]bool, len(top.Columns)),
		Damaged:                 make([]bool, len(top.Columns)),
		partitionsSelectedAlone: map[pg.Oid]*rowchange.Table{},
		rescueXID:               xid,
		formerName:              top.String(),
		file:                    s.file,
		start:                   s.size,

		lostReplacements: map[uint64]lostReplacement{},
	}
	s.Batches = append(s.Batches, s.current)
	s.Wrote = append(s.Wrote, rowout.Total{Database: top.Database, Table: top.String()})
	return nil
}

// memoryOf estimates the bytes that the values of a change take.
func memoryOf(c *rowchange.Change) (bytes int) {
	const sliceHeader = 24
	for _, step := range c.Steps {
		for _, values := range [...][][]byte{step.Old, step.New} {
			for _, v := range values {
				bytes += len(v) + sliceHeader
			}
		}
	}
	return bytes
}

// masksWriter reports whether a selected transaction wrote a row that another had written since the first of them.
//
// The row's xmin then no longer shows the other's write, although package apply finds newer references by their xmins.
func (s *spooler) masksWriter(c *rowchange.Change) bool {
	return s.StartSnapshot != nil && c.Kind != rowchange.Delete && slices.ContainsFunc(c.Steps, func(step rowchange.Step) bool {
		return step.Kind == rowchange.Update && s.StartSnapshot.lacks(step.From.Xmin)
	})
}

// flush plans the pending changes. A row is only counted if it needs no undo: it has been undone, its changes cancel
// each other, or it was inserted and is gone. All others are written to the file, including those that are in conflict.
func (s *spooler) flush(ctx context.Context) error {
	if len(s.pending) == 0 {
		return nil
	}
	rows, err := s.history.resolve(ctx, s.pending)
	if err != nil {
		return err
	}
	s.current.UndoInsertsExplained = s.history.tracer.UndoInsertsExplained()
	for i := range rows {
		r := &rows[i]
		s.current.noteDamage(r)
		// These may overrule the state: others had the row while it seemed absent, or an older accident's undo relies
		// on it.
		s.applyInterruption(r)
		s.applyClaim(r)
		s.applyReliance(r)
		if r.NeedsUndo() {
			if err := s.write(r); err != nil {
				return err
			}
			continue
		}
		if r.State == rowlife.Undone && s.SelectsTable(r.change.Table) {
			s.AlreadyUndone++
		}
		if r.State == rowlife.CanceledOut {
			s.noteCanceled()
		}
		if r.GoneAlready() {
			s.noteLostReplacement(r)
		}
		if r.GoneAlready() && s.SelectsTable(r.change.Table) {
			s.GoneAlready++
		}
		// Others have had a hand in this row. If it may be a deleted row under another key, to restore that could
		// duplicate it or revert their work; see Batch.HasUntracedKeyChanges.
		if r.OverwrittenByUndo || (r.HasRemainingWrite() && r.HasOtherWriter()) {
			s.current.VanishedInserts++
			s.current.HasUntracedKeyChanges = s.current.HasUntracedKeyChanges || r.OverwrittenByUndo || r.mayContinueAsInsert()
		}
	}
	s.pending = s.pending[:0]
	s.bytes = 0
	return nil
}

// write appends a row to the current batch and updates the batch's counts, unless the row only gained values in new
// columns. Its action is the opposite of the change that remains.
func (s *spooler) write(r *resolved) error {
	b, c, action := s.current, r.change, Update
	switch r.Kind {
	case rowchange.Insert:
		action = Delete
	case rowchange.Delete:
		action = Insert
	}
	if needsUndo, err := s.setValues(r, action); err != nil || !needsUndo {
		return err
	}
	selected := s.SelectsTable(c.Table) || s.SelectsTable(b.Table)
	if selected {
		b.SelectedRows++
		if action != Update && !s.SelectsTable(b.Table) {
			b.partitionsSelectedAlone[c.Table.OID] = c.Table // it may be half of a move between partitions; see review
		}
	}
	b.Rows++
	s.noteRecord(b, c)
	b.sample.add(r)
	if r.State == rowlife.Gone && slices.ContainsFunc(c.Table.Columns, func(c rowchange.Column) bool { return c.Dropped }) {
		s.LeavesColumnsUnfilled = true // the deleted row does not get its dropped column back
	}
	b.Actions[action]++
	if action == Update && c.Link.Returned() {
		b.ReinsertedRows.Add(b.Rows)
	}
	b.HasUntracedKeyChanges = b.HasUntracedKeyChanges || (action == Insert && r.mayContinueAsInsert())

	// Moved is nil unless another partition or table had the old values.
	former := cmp.Or(c.Moved, c.Table)
	b.Leaves[c.Table.OID] = c.Table
	b.Leaves[former.OID] = former
	row := Row{
		ID:     c.RowID(),
		Action: action, Selected: selected, State: r.State, Fate: r.trace.Fate,
		Leaves: [2]pg.Oid{c.Table.OID, former.OID},
		TID:    r.trace.TID, Xmin: r.trace.Xmin, Writer: r.Writer,
		Duplicate: r.duplicate,
		ValidFrom: s.Offset(r.ValidFrom), ValidUntil: s.Offset(r.ValidUntil),
	}
	s.fields[headField] = row.appendHead(s.fields[headField][:0])
	n, err := s.w.Write(spoolfile.AppendRecord(s.w.AvailableBuffer(), s.fields))
	s.size += int64(n)
	b.end = s.size
	return err
}

// setValues fills marksField and the fields after it, and reports whether there is anything to undo. Every column gets
// its new value. It gets an old one, and MarkDiffers, if it existed and the undo restores it:
//
//   - for Insert, every column;
//   - for Update, those that changed or were dropped;
//   - for Delete, none.
func (s *spooler) setValues(r *resolved, action Action) (needsUndo bool, _ error) {
	b, leaf := s.current, r.change.Table
	fields, marks := s.fields[:valuesField], s.fields[marksField][:0]
	needsUndo = action != Update
	for i, c := range b.Table.Columns {
		// Missing is what ADD COLUMN gave existing rows.
		j := columnOf(b.Table, i).indexIn(leaf)
		leafLacksColumn := j < 0
		if leafLacksColumn && !c.Added && action != Delete {
			return false, s.Refuse(b, "%s lacks column %s of its table", rowout.Escape(leaf.String()), rowout.Escape(c.Name))
		}
		before, after, mark := elementOrZero(r.Old, j), elementOrZero(r.New, j), byte(0)
		if c.Added && r.change.Unwritten { // any other value is another transaction's
			after = elementOrZero(leaf.Columns, j).Missing
		}
		existed := !c.Added || before != nil // another transaction may have stored a value in a new column
		updated := action == Update && (c.Dropped || !rowout.Equal(before, after))
		if existed && (action == Insert || updated) {
			mark = MarkDiffers
			b.Updated[i] = b.Updated[i] || updated || c.Added
		} else {
			before = nil
		}
		if elementOrZero(r.Unrevertible, j) {
			mark |= MarkUnrevertible
		}
		needsUndo = needsUndo || mark != 0
		if elementOrZero(r.WrittenByOthers, j) {
			mark |= MarkWritten
		}
		if elementOrZero(r.Edited, j) {
			mark |= MarkEdited
		}
		fields = append(fields, before, after)
		marks = append(marks, mark)
	}
	fields[marksField] = marks
	s.fields = fields
	return needsUndo, nil
}

// Offset returns a position as the temporary tables have it: counted from the start of the first selected commit.
func (p *Plan) Offset(lsn pg.LSN) int64 { return int64(lsn - p.Outline.Set.First().Start) }
