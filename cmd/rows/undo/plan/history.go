package plan

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file takes the work of other transactions into account. For each net change, it has the row's life traced up to
// Outline.Now, and has rowlife.Fold decide what remains to be undone.

// history applies the work of other transactions to a plan's rows. See package rowlife.
type history struct {
	plan   *planner
	tracer *rowtrace.Tracer
	// duplicateTracer is another one, so that its searches take no insertion from a life.
	duplicateTracer *rowtrace.Tracer
	// lives returns a trace for each change. It is tracer.Lives, and the only way in which resolve reads the pages of a table with a key.
	lives func(context.Context, []rowchange.Change) ([]rowtrace.Trace, error)

	// Of the partition tree whose rows are being resolved.
	table   *rowchange.Table
	addBack []string                              // the names of its columns in Options.AddBack
	columns map[*rowchange.Table][]rowlife.Column // the results of describe, by leaf
}

// newHistory prepares the tracing of rows from the first commit on. It also sets Plan.EarlierUndos and Plan.Counters.
func newHistory(ctx context.Context, p *planner) (*history, error) {
	h := &history{plan: p}
	undos := p.Outline.Undos.Without(p.Outline.Set.Contains) // a selected undo is reverted like any other transaction, and cancels nothing
	h.tracer = p.newTracer(p.Outline.Set.First().End, p.Outline.Now, undos)
	h.tracer.Selected = p.Outline.Set
	h.lives = h.tracer.Lives
	h.duplicateTracer = p.newTracer(h.tracer.From, h.tracer.Until, undos)
	h.duplicateTracer.Selected = p.Outline.Set
	for _, m := range undos.All {
		if slices.ContainsFunc(m.Undoes, p.Outline.Set.Contains) {
			p.EarlierUndos = append(p.EarlierUndos, m)
		}
	}
	return h, h.parseCounters(ctx)
}

// resolved is what remains to be undone of a change.
type resolved struct {
	rowlife.Reversal
	change    *rowchange.Change
	trace     *rowtrace.Trace // up to Outline.Now
	duplicate rowtrace.Duplicate
}

// mayContinueAsInsert reports whether a deleted row may be among those that the selected transactions seem to have
// inserted.
func (r *resolved) mayContinueAsInsert() bool {
	nextVersionUnknown := r.change.Link.Unknown() // after a rewrite or a move between partitions
	return nextVersionUnknown || r.trace.MayContinueAsInsert
}

// resolve returns what remains to be undone of each change. The changes are of one partition tree, and there is at
// least one. A column is ReportedEarlier if an earlier undo has merged the row without it. That is no conflict again,
// but keeps this undo from being whole.
func (h *history) resolve(ctx context.Context, changes []rowchange.Change) ([]resolved, error) {
	if top := changes[0].Table.Top(); h.table == nil || idOf(h.table) != idOf(top) {
		h.table = top
		h.columns = map[*rowchange.Table][]rowlife.Column{}
		if err := h.findCounters(ctx); err != nil {
			return nil, err
		}
	}
	rows := make([]resolved, len(changes))
	if h.table.Materialized { // its rows are only counted
		for i := range changes {
			c := &changes[i]
			rows[i] = resolved{Reversal: rowlife.Reversal{Kind: c.Kind, Old: c.Old, New: c.New}, change: c, trace: &rowtrace.Trace{}}
		}
		return rows, nil
	}
	traces, err := h.lives(ctx, changes)
	if err != nil {
		return nil, fmt.Errorf("could not read the later changes of table %s: %w", rowout.Escape(h.table.String()), err)
	}
	for i := range changes {
		c, trace := &changes[i], &traces[i]
		sameKey := trace.Fate != rowtrace.RowRekeyed // a row whose key others have changed is a conflict
		rows[i] = resolved{Reversal: rowlife.Fold(trace.Events, h.describe(c.Table), sameKey), change: c, trace: trace}
		if rows[i].State == rowlife.ReliedOn {
			h.plan.addRelyingUndo(rows[i].Writer)
		}
		for _, column := range rows[i].ReportedEarlier {
			h.plan.LeavesColumnsUnreverted = true
			h.plan.note("an earlier undo could not revert column %s in some rows of table %s", c.Table.Columns[column].Name, h.table)
		}
	}
	return rows, h.findDuplicates(ctx, rows)
}

// describe is describeColumns with a cache.
func (h *history) describe(t *rowchange.Table) []rowlife.Column {
	if h.columns[t] == nil {
		h.columns[t] = describeColumns(t, h.addBack)
	}
	return h.columns[t]
}

// describeColumns returns the columns of a table for package rowlife. Without a key, a row is found by all its lasting columns.
func describeColumns(t *rowchange.Table, addBack []string) []rowlife.Column {
	columns := make([]rowlife.Column, len(t.Columns))
	for i, c := range t.Columns {
		columns[i] = rowlife.Column{
			Key:       slices.Contains(t.Key, i) || (len(t.Key) == 0 && !c.Added && !c.Dropped),
			Generated: c.Generated,
			Dropped:   c.Dropped,
			Counter:   slices.Contains(addBack, c.Name),
			Stamp:     rowlife.StampOf(c.Name, c.Type),
		}
	}
	return columns
}

// newTracer returns a tracer for a period of the history.
func (p *Plan) newTracer(from pg.LSN, until pageapi.Position, undos *undomark.Marks) *rowtrace.Tracer {
	return &rowtrace.Tracer{
		Pages:      p.Outline.Source.Pages,
		From:       from,
		Until:      until,
		Undos:      undos,
		TrustKeys:  p.Options.TrustKeys,
		DatabaseAt: p.Outline.databaseAt,
	}
}
