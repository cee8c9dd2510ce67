package neteffect

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
)

// This file adds the values of dropped columns. DROP COLUMN writes no row, so they are not among the changes that the view
// lists, and take a second reading.

// maxDroppedRows ends that reading after about a second. The examples are known by then, and only the counts suffer.
const maxDroppedRows = 100_000

var errEnoughRows = fmt.Errorf("stopped after %d rows", maxDroppedRows)

func dropsColumn(e rowchange.Event) bool {
	return slices.ContainsFunc(e.Columns, func(c rowchange.ColumnEvent) bool { return c.Kind == rowchange.ColumnDropped })
}

func (s *summary) addDroppedValues(ctx context.Context, events []rowchange.Event) {
	if !slices.ContainsFunc(events, dropsColumn) {
		return
	}
	filter := s.Filter
	filter.IncludeDroppedValues = true
	var last *table
	rows := 0
	report, err := s.Source.NetChanges(ctx, s.Set, filter, func(c rowchange.Change) error {
		lost := lostColumns(&c)
		if len(lost) == 0 {
			return nil
		}
		if rows == maxDroppedRows {
			return errEnoughRows
		}
		rows++
		last = s.tableOf(&c)
		for _, column := range lost {
			last.count(column)
		}
		if c.Unwritten { // or else the first reading had the row
			s.effect.Changed++
			last.Rows++
			last.Offer(rowout.Example{Kind: rowout.Update, DropsColumns: true}, func() []rowout.Cell { return cellsOf(&c) })
		}
		return nil
	})
	if err == nil && len(report.Unreadable) > 0 {
		err = errors.New(report.Unreadable[0].Table + ": " + report.Unreadable[0].Reason)
	}
	if err == nil {
		return
	}
	s.notes = append(s.notes, "the dropped columns may have had more values: "+err.Error())
	if last != nil {
		for i := range last.Columns {
			last.Columns[i].AtLeast = last.Columns[i].Dropped
		}
	}
}

// lostColumns returns the dropped columns in which a row that remains had a value.
func lostColumns(c *rowchange.Change) (lost []*rowchange.Column) {
	for i := range c.Table.Columns {
		if column := &c.Table.Columns[i]; c.Kind == rowchange.Update && column.Dropped && c.Old[i] != nil {
			lost = append(lost, column)
		}
	}
	return lost
}
