// Package neteffect sums up what selected transactions did, for the view of "everpage changes". It fills a rowout.Effect
// while their net changes stream past, so its memory does not grow with their number.
//
// The values of dropped columns are not in those changes, and are read separately (dropped.go). If that fails, the report
// gets a note.
package neteffect

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/wal/pg"
)

// Query asks for the net changes of some transactions.
type Query struct {
	Source *rowchange.Source
	Set    *rowchange.Set
	Filter rowchange.Filter
}

// summary is the state of one Run.
type summary struct {
	Query
	effect rowout.Effect
	notes  []string
	tables map[tableID]*table
}

type tableID struct{ database, oid pg.Oid }

// table is the effect on a partition tree.
type table struct {
	*rowout.TableEffect
	columns map[columnID]int // the indexes in TableEffect.Columns
}

// columnID tells a dropped column from one that took its name.
type columnID struct {
	name    string
	dropped bool
}

// Run is Source.NetChanges, but also returns the effect.
func (q Query) Run(ctx context.Context, fn func(rowchange.Change) error) (*rowchange.Report, *rowout.Effect, error) {
	s := &summary{Query: q, tables: map[tableID]*table{}}
	report, err := q.Source.NetChanges(ctx, q.Set, q.Filter, func(c rowchange.Change) error {
		t := s.tableOf(&c)
		t.add(&c)
		s.effect.Changed++
		return fn(c)
	})
	if err != nil {
		return nil, nil, err
	}
	s.addDroppedValues(ctx, report.Events)
	s.effect.Unchanged = report.Unchanged
	s.effect.SeveralTransactions = len(q.Set.Transactions) > 1
	if warning := s.effect.SmallerThanWrites(); warning != "" {
		s.effect.Warnings = []string{warning}
	}
	report.Notes = append(report.Notes, s.notes...)
	return report, &s.effect, ctx.Err()
}

func (s *summary) tableOf(c *rowchange.Change) *table {
	top := c.Table.Top()
	id := tableID{top.DatabaseOID, top.OID}
	if s.tables[id] == nil {
		s.tables[id] = &table{s.effect.AddTable(top.Database, top.String(), top.Encoding), map[columnID]int{}}
	}
	return s.tables[id]
}

func (t *table) add(c *rowchange.Change) {
	t.Rows++
	for i := range c.Table.Columns {
		if updates(c, i) {
			t.count(&c.Table.Columns[i])
		}
	}
	// A link Breaks if the new version is, or may be, another row that took the key.
	example := rowout.Example{Kind: rowout.Kind(c.Kind), Replaced: c.Kind == rowchange.Update && c.Link.Breaks()}
	t.Offer(example, func() []rowout.Cell { return cellsOf(c) })
}

// count adds a row to those in which a column changes.
func (t *table) count(c *rowchange.Column) {
	id := columnID{c.Name, c.Dropped}
	i, ok := t.columns[id]
	if !ok {
		i = len(t.Columns)
		t.columns[id] = i
		t.Columns = append(t.Columns, rowout.ColumnEffect{Name: c.Name, Dropped: c.Dropped})
	}
	t.Columns[i].Rows++
}

// updates reports whether a change is an update that gives a column another value. In an added column, an old value of nil
// stands for what all rows got, which is Missing.
func updates(c *rowchange.Change, i int) bool {
	column := &c.Table.Columns[i]
	switch {
	case c.Kind != rowchange.Update, column.Dropped:
		return false
	case column.Added && c.Old[i] == nil:
		return !rowout.Equal(column.Missing, c.New[i])
	}
	return !rowout.Equal(c.Old[i], c.New[i])
}

// cellsOf returns all values of an inserted or deleted row, and the key and the changes of an updated one.
func cellsOf(c *rowchange.Change) (cells []rowout.Cell) {
	for i, column := range c.Table.Columns {
		existed := c.Kind != rowchange.Insert && (!column.Added || c.Old[i] != nil)
		remains := c.Kind != rowchange.Delete && !column.Dropped
		switch {
		case !existed && !remains:
		case !existed:
			cells = append(cells, rowout.Cell{Name: column.Name, Role: rowout.Appears, After: c.New[i]})
		case !remains:
			cells = append(cells, rowout.Cell{Name: column.Name, Role: rowout.Disappears, Before: c.Old[i]})
		case updates(c, i):
			cells = append(cells, rowout.Cell{Name: column.Name, Role: rowout.Changes, Before: c.Old[i], After: c.New[i]})
		case len(c.Table.Key) == 0, slices.Contains(c.Table.Key, i):
			cells = append(cells, rowout.Cell{Name: column.Name, Role: rowout.Identifies, Before: c.Old[i]})
		}
	}
	return cells
}
