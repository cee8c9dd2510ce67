package undo

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/trace/rowtrace"
)

// history applies the work of other transactions to a plan's rows. See package rowlife.
type history struct {
	plan       *Plan
	tracer     *rowtrace.Tracer
	priors     []*undomark.Mark // the undos of selected transactions, unless they are selected themselves
	counters   []*counter
	unreverted bool // a prior undo left columns that this one leaves too

	// Of the partition tree whose rows are being resolved.
	table   *rowchange.Table
	addBack []string // the names of its counters
	columns map[*rowchange.Table][]rowlife.Column
}

func newHistory(ctx context.Context, p *Plan) (*history, error) {
	h := &history{plan: p}
	undos := p.Undos.Without(p.Set.Contains) // a selected undo is reverted like any other transaction, and cancels nothing
	h.tracer = &rowtrace.Tracer{Pages: p.Source.Pages, From: p.Set.First().End, Until: p.Now, Undos: undos, Selected: p.Set, TrustKeys: p.TrustKeys}
	h.tracer.DatabaseAt = p.databaseAt
	for _, m := range undos.All {
		if slices.ContainsFunc(m.Undoes, p.Set.Contains) {
			h.priors = append(h.priors, m)
		}
	}
	return h, h.parseCounters(ctx)
}

// row is what remains to be undone of a change.
type row struct {
	rowlife.Reversal
	change *rowchange.Change
	trace  *rowtrace.Trace // up to Plan.Now
}

// mayLiveOn reports whether a deleted row may be among those that the selected transactions seem to have inserted.
func (r *row) mayLiveOn() bool { return r.change.Link == rowlife.Unknown || r.trace.Resumed }

// resolve folds the lives of rows of one partition tree.
func (h *history) resolve(ctx context.Context, changes []rowchange.Change) ([]row, error) {
	if top := changes[0].Table.Top(); h.table == nil || idOf(h.table) != idOf(top) {
		h.table = top
		h.columns = map[*rowchange.Table][]rowlife.Column{}
		if err := h.findCounters(ctx); err != nil {
			return nil, err
		}
	}
	rows := make([]row, len(changes))
	if h.table.Materialized { // its rows are only counted
		for i := range changes {
			c := &changes[i]
			rows[i] = row{rowlife.Reversal{Kind: c.Kind, Old: c.Old, New: c.New}, c, &rowtrace.Trace{}}
		}
		return rows, nil
	}
	traces, err := h.tracer.Lives(ctx, changes)
	if err != nil {
		return nil, fmt.Errorf("could not read the later changes of table %s: %w", rowout.Escape(h.table.String()), err)
	}
	for i := range changes {
		c, trace := &changes[i], &traces[i]
		rows[i] = row{rowlife.Fold(trace.Events, h.describe(c.Table), trace.Fate != rowtrace.RowRekeyed), c, trace}
		for _, column := range rows[i].Settled {
			h.unreverted = true
			h.plan.note("an earlier undo could not revert column %s in some rows of table %s", c.Table.Columns[column].Name, h.table)
		}
	}
	return rows, nil
}

// describe returns the columns of a table for rowlife.Fold. Without a key, a row is found by all its lasting columns.
func (h *history) describe(t *rowchange.Table) []rowlife.Column {
	if columns, ok := h.columns[t]; ok {
		return columns
	}
	columns := make([]rowlife.Column, len(t.Columns))
	for i, c := range t.Columns {
		columns[i] = rowlife.Column{
			Key:       slices.Contains(t.Key, i) || (len(t.Key) == 0 && !c.Added && !c.Dropped),
			Generated: c.Generated,
			Dropped:   c.Dropped,
			Counter:   slices.Contains(h.addBack, c.Name),
		}
	}
	h.columns[t] = columns
	return columns
}
