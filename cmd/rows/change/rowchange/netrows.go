package rowchange

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/timeline"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file turns the linked versions of a row (graph.go) into a Change with its steps. Versions are printed in
// batches, so each is queued with a function that takes its text. Those functions run in order, and build up a netRow.
//
// For example, members X and Y update a row from v0 to v1 and v2, another transaction writes v3, and member Z deletes
// it. There are three transitions, each of which becomes a step, and v1 is never printed:
//
//	v0 to v2, by X and Y   netRow.removed(v0), added(v2)
//	v2 to v3, by another   passed(v3)
//	v3 to nothing, by Z    removed(v3), finish

// queuePrint queues a version. then receives its values at an LSN, in the order of its Table.Columns.
func (g *versionGraph) queuePrint(ctx context.Context, v *rowVersion, at pg.LSN, then func([][]byte) error) error {
	t, d := v.block.file.table, v.block.file.At(at)
	if err := g.describe(ctx, t); err != nil {
		return err
	}
	tuple, err := g.tuple(v)
	if err != nil {
		return err
	}
	return g.values.queuePrint(ctx, d, tuple, at, func(texts [][]byte) error { return then(t.arrange(texts)) })
}

func (g *versionGraph) tuple(v *rowVersion) (heap.Tuple, error) {
	tuple := make(heap.Tuple, v.size)
	if _, err := g.spool.ReadAt(tuple, v.block.offset+int64(v.offset)); err != nil {
		return nil, fmt.Errorf("could not read rows from a temporary file: %w", err)
	}
	return tuple, nil
}

func (v *rowVersion) table() *Table { return v.block.file.table.described }

// transition is a step from one version of a row to the next. Both are the same if a column was dropped.
type transition struct {
	old, new               *rowVersion // nil for an insertion and a deletion
	removedBy, completedBy *commitRef  // that removed old and added new
}

func (t transition) inserts() bool { return t.old == nil }

func (t transition) deletes() bool { return t.new == nil }

func (t transition) onlyDropsColumn() bool { return t.old == t.new }

// transitions appends those of the row that begins with a version, from the first selected one to the last. Consecutive
// selected ones with the same label are combined, except for Source.Writes.
func (g *versionGraph) transitions(list []transition, first *rowVersion) []transition {
	add := func(t transition) {
		switch n := len(list); {
		case t.completedBy == nil, n == 0 && !t.completedBy.selected: // outside the span, or before the first member
		case !g.wantsEachWrite() && n > 0 && t.completedBy.selected && list[n-1].completedBy.selected && list[n-1].completedBy.label.Equal(t.completedBy.label):
			list[n-1].new, list[n-1].completedBy = t.new, t.completedBy
		default:
			list = append(list, t)
		}
	}
	add(transition{nil, first, first.born, first.born})
	for v := first; v != nil; v = v.next {
		for _, c := range v.block.file.columnDrops {
			if v.survives(c) {
				add(transition{v, v, c, c})
			}
		}
		if v.next != nil {
			add(transition{v, v.next, v.died, v.next.born})
		} else {
			add(transition{v, nil, v.died, v.died})
		}
	}
	for len(list) > 0 && !list[len(list)-1].completedBy.selected {
		list = list[:len(list)-1]
	}
	return list
}

// emitRows emits every row of the graph. A row begins at a version to which no other one is linked.
func (g *versionGraph) emitRows(ctx context.Context) error {
	var list []transition
	for first := range versionsIn(g.files...) {
		if first.hasPredecessor {
			continue
		}
		list = g.transitions(list[:0], first)
		// Refuse a row in which another transaction wrote a column that members both added and dropped.
		if err := g.checkTransientColumns(first, list); err != nil {
			return err
		}
		if err := g.emitRow(ctx, first, list); err != nil {
			return err
		}
	}
	return g.values.flush(ctx)
}

// emitRow queues the versions of a row. Its change is emitted once the last has been printed.
func (g *versionGraph) emitRow(ctx context.Context, first *rowVersion, list []transition) error {
	if g.wantsEachWrite() {
		return g.emitWrites(ctx, list)
	}
	row := &netRow{output: &g.output, tuple: g.tuple, first: first}
	for v := first; v != nil; v = v.next {
		row.link = row.link.Then(v.link)
		row.last = v
	}
	if len(list) > 0 {
		row.began = list[0].removedBy
	}
	for i, t := range list {
		if !t.inserts() && t.completedBy.selected {
			err := g.queuePrint(ctx, t.old, t.removedBy.Start, func(values [][]byte) error {
				row.removed(t, values)
				if t.deletes() {
					return row.finish(t)
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
		if t.inserts() && t.deletes() { // no version is printed, so finish is never called
			row.reportCanceled(t)
			if t.removedBy != t.completedBy {
				g.report.Unchanged++
			}
		}
		if t.deletes() {
			break
		}
		final := i == len(list)-1
		err := g.queuePrint(ctx, t.new, t.completedBy.End, func(values [][]byte) error {
			if t.completedBy.selected {
				row.added(t, values)
			} else {
				row.passed(t, values)
			}
			row.previous = values
			if final {
				return row.finish(t)
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

func (v *rowVersion) place(at pg.LSN) Place {
	return Place{Table: v.table(), TID: v.tid(), Xmin: v.xmin, At: at}
}

// attachTuples sets Place.Tuple where a trace compares it. Each is visible at another LSN, so reading them again is slow.
//
// A trace (package rowtrace) follows a row on to the present. It gets the last version of a deleted row, and the
// version before each step that an undo has reverted.
func (r *netRow) attachTuples(c *Change) (err error) {
	if c.Kind == Delete {
		if c.Last.Tuple, err = r.tuple(r.last); err != nil {
			return err
		}
	}
	v := r.first
	for i := range c.Steps {
		s := &c.Steps[i]
		if len(s.UndoneBy) == 0 || s.Kind == Insert {
			continue
		}
		for v.died != nil && v.died.End <= s.From.At {
			v = v.next
		}
		if s.From.Tuple, err = r.tuple(v); err != nil {
			return err
		}
	}
	return nil
}

// attachAbsences sets Change.Absences.
//
// An absence is the time between one member's deletion of the row and another's insertion of equal values, which the
// link calls Returned. Within one commit, nobody saw the row absent.
func (r *netRow) attachAbsences(c *Change) error {
	for v := r.first; v.next != nil; v = v.next {
		if !v.link.Returned() || v.died == v.next.born {
			continue
		}
		tuple, err := r.tuple(v)
		if err != nil {
			return err
		}
		last := v.place(v.died.Start)
		last.Tuple = tuple
		c.Absences = append(c.Absences, Absence{v.died.XID, last})
	}
	return nil
}

// netRow builds the Change of a row from its versions, in their order.
type netRow struct {
	*output
	steps       []Step
	link        rowlife.Link // the weakest between its versions
	first, last *rowVersion
	began       *commitRef // that began its first transition
	tuple       func(*rowVersion) (heap.Tuple, error)
	previous    [][]byte // the values of the latest version so far
	nulled      []int    // the added columns in which another transaction replaced the default by NULL

	// Of the latest selected step.
	old       *timeline.Definition // under which its old version was read
	oldValues [][]byte
	unwritten bool // it only dropped columns
}

// step returns the latest step.
func (r *netRow) step() *Step { return &r.steps[len(r.steps)-1] }

// othersWrote reports whether the value of a column may be another transaction's.
func (r *netRow) othersWrote(column int) bool {
	// The column is one that a member added. A value that precedes the row's first selected step is not a member's.
	if len(r.steps) == 0 || (r.steps[0].Old != nil && r.steps[0].Old[column] != nil) {
		return true
	}
	return slices.ContainsFunc(r.steps, func(s Step) bool { return !s.Selected && slices.Contains(s.Changed, column) })
}

// removed takes the version that a selected transition begins with, and opens a step, unless the previous one goes on.
// The step's old values are what an undo would restore, so two kinds of column are adjusted:
//
//   - A column that an earlier member dropped has no value in this version. It gets the one from the previous selected
//     step, or else that of its successor, the column that took its name.
//   - A column that a member added gets nil, which stands for its default, unless another transaction may have stored
//     the value. A NULL that another transaction stored cannot be expressed, so it is recorded for finish to check.
func (r *netRow) removed(t transition, values [][]byte) {
	if len(r.steps) > 0 && r.step().Selected && r.step().Label.Equal(t.completedBy.label) { // the row was only copied in between
		r.unwritten = r.unwritten && t.onlyDropsColumn()
		return
	}
	columns := t.old.table().Columns
	d := t.old.block.file.table.At(t.removedBy.Start)
	for i, column := range columns {
		if !column.Dropped || !d.HasLost(column.Number) {
			continue
		}
		if r.oldValues != nil {
			values[i] = r.oldValues[i]
		} else if j := successor(columns, i); j >= 0 {
			values[i] = values[j]
		}
	}
	for i, column := range columns {
		switch {
		case !column.Added:
		case sameValue(values[i], column.Missing), !r.othersWrote(i):
			values[i] = nil
		case values[i] == nil:
			r.nulled = append(r.nulled, i)
		}
	}
	if len(r.steps) > 0 && r.steps[0].Kind == Update && len(r.steps[0].Changed) == 0 { // nothing was lost so far
		r.steps = nil
	}
	event := rowlife.Event{Label: t.completedBy.label, Kind: Update, At: t.removedBy.Start, Selected: true, Old: values}
	r.steps = append(r.steps, Step{Event: event, From: t.old.place(t.removedBy.Start)})
	r.old = d
	r.oldValues = values
	r.unwritten = t.onlyDropsColumn()
}

// added takes the version that a selected transition ends with, and completes the step. For an update, it lists the
// columns whose values the step lost.
func (r *netRow) added(t transition, values [][]byte) {
	if t.inserts() {
		r.steps = []Step{{Event: rowlife.Event{Label: t.completedBy.label, Kind: Insert, At: t.removedBy.Start, Selected: true}}}
	}
	s := r.step()
	s.XID = t.completedBy.XID
	s.New = values
	s.To = t.new.place(t.completedBy.End)
	if s.Kind == Insert {
		return
	}
	columns := t.new.table().Columns
	d := t.new.block.file.At(t.completedBy.End)
	s.Changed = nil
	for i, column := range columns {
		lostBefore := column.Dropped && r.old.HasLost(s.From.Table.Columns[i].Number)
		if !lostBefore && r.stepLosesValue(s, i, d.HasLost(column.Number)) {
			s.Changed = append(s.Changed, i)
		}
	}
}

// passed takes a version that another transaction wrote. A rebuild that changes no value is no step.
//
// Any other write that changes no value restates the row. A write to the successor of a dropped column also counts as a
// write to that column. The event joins the previous step if that can absorb it.
func (r *netRow) passed(t transition, values [][]byte) {
	event := rowlife.Event{Label: t.completedBy.label, Kind: Update, XID: t.completedBy.XID, At: t.removedBy.Start, Old: r.previous, New: values}
	columns := t.new.table().Columns
	for i, column := range columns {
		j := i
		if column.Dropped && !t.new.block.file.At(t.completedBy.End).Has(column.Number) {
			j = successor(columns, i)
		}
		if j >= 0 && !sameValue(r.previous[j], values[j]) {
			event.Changed = append(event.Changed, i)
		}
	}
	file := t.new.block.file
	// Updated has the copies that the rebuild's transaction may also have updated.
	onlyCopied := t.completedBy == file.assignedBy && !file.rebuildInto.Updated.Has(t.new.tid())
	if onlyCopied && len(event.Changed) == 0 {
		return
	}
	event.HasNoOpUpdate = len(event.Changed) == 0
	event.ChangedPerUpdate = [][]int{event.Changed}
	// Absorb merges consecutive updates of other transactions that have the same label.
	if !r.step().Absorb(event) {
		r.steps = append(r.steps, Step{Event: event, From: t.old.place(t.removedBy.Start)})
	}
	r.step().To = t.new.place(t.completedBy.End)
}

// reportCanceled calls Filter.OnCanceled if that applies to the row, given its last transition.
func (r *netRow) reportCanceled(last transition) {
	if r.OnCanceled == nil || r.began == last.completedBy {
		return
	}
	if last.deletes() || r.changedBack() {
		r.OnCanceled()
	}
}

// changedBack reports whether the latest step wrote the row, and left its values as they were.
func (r *netRow) changedBack() bool {
	return r.step().Kind == Update && len(r.step().Changed) == 0 && !r.unwritten
}

// finish emits the row, after its last transition.
//
// The last step determines the kind and the values of the Change. A row that one step both inserted and deleted is no
// change.
func (r *netRow) finish(t transition) error {
	r.reportCanceled(t)
	s := r.step()
	c := Change{Table: s.To.Table, XID: t.completedBy.XID, Steps: r.steps, Last: s.To}
	switch {
	case t.deletes() && s.Kind == Insert:
		return nil
	case t.deletes():
		*s = Step{Event: rowlife.Event{Label: s.Label, Kind: Delete, XID: c.XID, At: s.At, Selected: true, Old: s.Old}, From: s.From}
		c.Table = s.From.Table
		c.Last = r.last.place(t.completedBy.Start)
		// A move to another partition or a rewrite may have kept the row under a key that cannot be recognized.
		if r.last.mayLiveOn() {
			c.Link = rowlife.Untraced()
		}
	case s.Kind == Update:
		c.Link = r.link
		c.Unwritten = r.unwritten
		if s.From.Table != c.Table {
			c.Moved = s.From.Table
		}
	}
	c.Kind = s.Kind
	c.Old, c.OldTID, c.OldXmin = s.Old, s.From.TID, s.From.Xmin
	c.New, c.NewTID, c.NewXmin = s.New, s.To.TID, s.To.Xmin
	for _, i := range r.nulled { // in Old, nil stands for the default
		if c.New == nil || c.New[i] != nil {
			return inexact{fmt.Errorf("another transaction stored NULL in the added column %q; select the transaction that added it separately", c.Table.Columns[i].Name)}
		}
	}
	if c.Old != nil {
		// The old row must not predate a column whose values another transaction computed in a rewrite.
		if err := t.old.block.file.table.checkComplete(r.old); err != nil {
			return err
		}
	}
	if r.Lives {
		if err := r.attachAbsences(&c); err != nil {
			return err
		}
		if err := r.attachTuples(&c); err != nil {
			return err
		}
	}
	if r.first.block.file == r.last.block.file { // or else a rewrite may only have copied it
		r.countIfUnchanged(&c)
	}
	return r.emit(c)
}
