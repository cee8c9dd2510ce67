package undo

import (
	"slices"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/wal/pg"
)

// segment is an uninterrupted change of a row, by selected transactions or by a prior undo.
type segment struct {
	rowchange.Change
	end  pg.LSN
	undo *priorUndo
}

// cell is what remains to be undone in one column of a row.
type cell struct {
	base    []byte     // the value to restore: the last that another transaction wrote, or else the first
	carry   difference // of the changes before that
	stuck   bool       // there are such changes
	settled bool       // and a prior undo has reported them
}

// rebase gives up reverting the change from base to current, and continues with another value.
func (c *cell) rebase(current, next []byte) {
	if !rowout.Equal(c.base, current) {
		c.carry.add(c.base, current)
		c.stuck, c.settled = true, false
	}
	c.base = next
}

// comparable reports whether the column has values both before and after the change. A column that the transactions added
// has an old value only if another transaction stored one.
func (c *cell) comparable(column rowchange.Column) bool {
	return !column.Dropped && (!column.Added || c.base != nil)
}

// compose sets a row to the net effect of its segments.
func (h *history) compose(r *row, segments []segment) {
	if len(segments) == 1 {
		return
	}
	columns, existed, current := r.Table.Columns, segments[0].Old != nil, segments[0].Old
	cells, nothing := make([]cell, len(columns)), rowVoid
	for i := range cells {
		cells[i].base = element(current, i)
	}
	dropped := slices.ContainsFunc(columns, func(c rowchange.Column) bool { return c.Dropped })
	unfilled := dropped
	for n, s := range segments {
		if n > 0 {
			r.bridge(cells, existed, segments[n-1], s)
		}
		if current = s.New; s.undo == nil {
			unfilled = dropped && (unfilled || s.Unwritten)
			continue
		}
		u, next := s.undo, element(segments, n+1).undo
		nothing, unfilled = rowUndone, dropped && u.redoes
		final := !u.redoes && (next == nil || !next.Covers(u.XID))
		if final && u.total {
			existed, r.state, r.stuck = current != nil, rowPending, nil
		}
		for i := 0; i < len(cells) && current != nil; i++ {
			c, changed := &cells[i], s.Old == nil || !rowout.Equal(s.Old[i], current[i])
			switch {
			case !c.comparable(columns[i]):
			case final && u.total && (u.Whole || u.wider && changed):
				*c = cell{base: current[i]}
			case final && u.wider && changed && !rowout.Equal(c.base, current[i]): // its other transactions cannot be told apart
				r.state, r.writer = rowLost, u.XID
			// An undo fills a dropped column even if it skips the rest of the row.
			case final && u.total && (changed || !dropped), changed && c.stuck:
				c.rebase(current[i], current[i])
				c.stuck, c.settled = c.stuck && !c.carry.zero(), final
			}
		}
		if final && u.total && !dropped {
			r.writer = 0
		}
	}

	r.Kind, r.Old, r.New = rowchange.Update, make([][]byte, len(cells)), current
	pending := unfilled
	for i := range cells {
		c := &cells[i]
		switch r.Old[i] = c.base; {
		case !existed || !c.stuck || columns[i].Generated:
		case slices.Contains(h.addBack, columns[i].Name) && c.carry.addTo(&r.Old[i]):
		case c.settled:
			h.unreverted = true
			h.plan.note("an earlier undo could not revert column %s in some rows of table %s", columns[i].Name, h.table)
		default:
			r.flag(&r.stuck, i)
		}
		pending = pending || element(r.stuck, i) || c.comparable(columns[i]) && !rowout.Equal(r.Old[i], element(current, i))
	}
	switch {
	case existed && current == nil:
		r.Kind = rowchange.Delete
	case !existed && current != nil:
		r.Kind, r.Old = rowchange.Insert, nil
	case !existed || !pending:
		r.state = nothing
	}
}

// bridge accounts for what other transactions did between two segments.
func (r *row) bridge(cells []cell, existed bool, before, after segment) {
	if before.BetweenXID != 0 && before.BetweenXID != after.XID {
		r.writer = before.BetweenXID
	}
	if before.New == nil || after.Old == nil {
		if before.New != nil || after.Old != nil { // only the key connects them
			r.state = rowLost
		}
		return
	}
	for i, c := range r.Table.Columns {
		was, is := element(before.New, i), element(after.Old, i)
		written := after.undo == nil && element(before.Between, i) || !c.Added && !c.Dropped && !rowout.Equal(was, is)
		if !written {
			continue
		}
		if r.writer == 0 {
			r.writer = after.XID
		}
		successor := slices.IndexFunc(r.Table.Columns, func(o rowchange.Column) bool { return c.Dropped && o.Added && o.Name == c.Name })
		switch {
		case !existed:
			r.flag(&r.stuck, i)
		case element(before.Between, successor):
			r.flag(&r.written, i)
		case c.Added && cells[i].base == nil:
			cells[i].base = is
		default:
			cells[i].rebase(was, is)
		}
	}
}
