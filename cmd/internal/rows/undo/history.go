package undo

import (
	"context"
	"fmt"
	"os"
	"slices"

	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/rowout"
	"everpage/cmd/internal/rows/rowtrace"
	"everpage/cmd/internal/rows/undomark"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// history applies the work of other transactions to a plan's rows. See docs/internals/undo-history.md.
type history struct {
	plan       *Plan
	tracer     *rowtrace.Tracer
	priors     []*priorUndo // in commit order
	file       *os.File     // their rows
	counters   []*counter
	unreverted bool             // a prior undo left columns that this one leaves too
	table      *rowchange.Table // the partition tree whose rows are being resolved
	addBack    []string         // the names of its counters
}

func newHistory(ctx context.Context, p *Plan) (*history, error) {
	h := &history{plan: p}
	h.tracer = &rowtrace.Tracer{Pages: p.Source.Pages, From: p.Set.First().End, Until: p.Now, Undos: p.Undos.Reinserting}
	if err := h.readPriors(ctx); err != nil {
		return h, err
	}
	return h, h.parseCounters(ctx)
}

func (h *history) close() {
	if h != nil && h.file != nil {
		h.file.Close()
	}
}

// exempt reports whether a transaction is selected, or is a prior undo.
func (h *history) exempt(xid pg.TransactionID) bool {
	return h.plan.Set.Contains(xid) || slices.ContainsFunc(h.priors, func(u *priorUndo) bool { return u.XID == xid })
}

// resolve completes rows of one partition tree.
func (h *history) resolve(ctx context.Context, rows []row) (err error) {
	if top := rows[0].Table.Top(); h.table == nil || idOf(h.table) != idOf(top) {
		h.table = top
		if err := h.findCounters(ctx); err != nil {
			return err
		}
	}
	later, byTable := make([]laterWrites, len(rows)), map[*rowchange.Table][]*rowtrace.Trace{}
	renumbered := map[*rowchange.Table]mvcc.Commit{}
	for i := range rows {
		r, l := &rows[i], &later[i]
		last := segment{Change: r.Change, end: h.plan.Set.Of(r.XID).End}
		if len(r.Earlier)+len(h.priors) > 0 {
			segments, err := h.segments(r)
			if err != nil {
				return err
			}
			last = segments[len(segments)-1]
			h.compose(r, segments)
		}
		if r.state == rowPending && r.Kind != rowchange.Delete {
			l.history, l.Trace = h, rowtrace.Trace{TID: last.NewTID, Xmin: last.NewXmin, At: last.end, Wrote: l.add}
			r.untouched, byTable[last.Table] = last.NewXmin, append(byTable[last.Table], &l.Trace)
		} else if r.state == rowPending {
			n, ok := renumbered[r.Table]
			if !ok {
				if n, err = h.tracer.Renumbered(ctx, r.Table, h.exempt); err != nil {
					return fmt.Errorf("could not read the later changes of table %s: %w", rowout.Escape(r.Table.String()), err)
				}
				renumbered[r.Table] = n
			}
			if n.End > last.end {
				r.state, r.writer = rowRenumbered, n.XID
			}
		}
	}
	for table, traces := range byTable {
		if err := h.tracer.Follow(ctx, table, traces); err != nil {
			return fmt.Errorf("could not read the later changes of table %s: %w", rowout.Escape(table.String()), err)
		}
	}
	for i := range later {
		if later[i].history != nil {
			later[i].apply(&rows[i])
		}
	}
	return nil
}

// write stands for all writes to one row that the same undos name.
type write struct {
	xid     pg.TransactionID // of the last
	mark    *undomark.Mark   // if it is an undo
	undos   []*undomark.Mark // that name it
	columns []int
}

// laterWrites collects the trace of a row. Its size depends on the number of undos, not of writes.
type laterWrites struct {
	rowtrace.Trace
	history *history
	writes  []write // in the order of their last commits
}

func (l *laterWrites) add(commit mvcc.Commit, columns []int) {
	if l.history.plan.Set.Contains(commit.XID) {
		return
	}
	w := write{xid: commit.XID, columns: columns}
	for _, m := range l.history.plan.Undos.All {
		if m.End == commit.End {
			w.mark = m
		} else if m.End > commit.End && m.Covers(commit.XID) {
			w.undos = append(w.undos, m)
		}
	}
	if i := slices.IndexFunc(l.writes, func(o write) bool { return o.mark == w.mark && slices.Equal(o.undos, w.undos) }); i >= 0 {
		w.columns = append(l.writes[i].columns, without(columns, l.writes[i].columns)...)
		l.writes = slices.Delete(l.writes, i, i+1)
	}
	l.writes = append(l.writes, w)
}

func without(columns, others []int) []int {
	return slices.DeleteFunc(slices.Clone(columns), func(i int) bool { return slices.Contains(others, i) })
}

// standing returns the writes, newest first, without what an undo and the transactions that it names both changed. An
// undo that is canceled itself cancels nothing.
func (l *laterWrites) standing() (standing []write) {
	canceled := make([]bool, len(l.writes))
	for i := len(l.writes) - 1; i >= 0; i-- {
		w := l.writes[i]
		idle := len(w.columns) == 0 && w.mark == nil && slices.ContainsFunc(w.undos, func(m *undomark.Mark) bool { return m.Whole })
		if idle || canceled[i] && len(w.columns) == 0 {
			continue
		}
		reverted := w.columns
		for j := range l.writes[:i] {
			if o := &l.writes[j]; slices.Contains(o.undos, w.mark) {
				w.columns, o.columns = without(w.columns, o.columns), without(o.columns, reverted)
				canceled[j] = true
			}
		}
		if w.mark == nil || len(w.columns) > 0 {
			standing = append(standing, w)
		}
	}
	return standing
}

// apply enters the trace in its row.
func (l *laterWrites) apply(r *row) {
	keyless := len(r.Table.Key) == 0
	r.place = l.TID
	for _, u := range l.history.priors {
		if keyless && slices.ContainsFunc(l.writes, func(w write) bool { return w.mark == u.Mark }) {
			return // it took this tuple in place of an equal one
		}
	}
	r.untouched = l.Xmin
	standing := l.standing()
	for _, w := range slices.Backward(standing) {
		for _, i := range w.columns {
			r.flag(&r.written, i)
		}
		r.writer = w.xid
	}
	switch {
	case l.Fate == rowtrace.RowDeleted:
		r.state = rowGone
	case l.Fate == rowtrace.RowLost, l.Fate == rowtrace.RowRekeyed && len(standing) > 0 && (!keyless || r.Unwritten):
		r.state = rowLost
	default:
		return
	}
	if n := len(l.writes); n > 0 && l.Fate != rowtrace.RowRekeyed {
		r.writer = l.writes[n-1].xid
		// An undo of both the insertion and the deletion had nothing to write.
		if r.Kind == rowchange.Insert && slices.ContainsFunc(l.writes[n-1].undos, func(m *undomark.Mark) bool { return m.Standing && m.Covers(r.XID) }) {
			r.state = rowUndone
		}
	}
}

// flag sets a column in r.written or r.stuck.
func (r *row) flag(columns *[]bool, i int) {
	if *columns == nil {
		*columns = make([]bool, len(r.Table.Columns))
	}
	(*columns)[i] = true
}
