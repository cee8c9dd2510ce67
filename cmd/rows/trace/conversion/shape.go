package conversion

import (
	"context"

	"everpage/cmd/rows/read/tabledef"
	"everpage/wal/pg"
)

// This file checks the shapes of types: the labels of enums and the attributes of composite types. ALTER TYPE changes the
// text of stored values without touching their table, so no comparison of witnesses sees it.
//
// While a column keeps its type, undo and rescue compare that type with the destination's themselves. They cannot do so for
// a type that the column has left, or has got since. For example, after RENAME VALUE 'pro' TO 'legacy' and a change to
// text, the other rows have 'legacy', and an old row would return with 'pro'.

// shape returns that of a column's type at an LSN. It is empty if the type is built in or does not exist.
func (r *Reader) shape(ctx context.Context, c column, lsn pg.LSN) (tabledef.Shape, error) {
	if c.Type < pg.FirstNormalOid {
		return nil, nil
	}
	at := position{c.database, lsn}
	s, err := r.snapshot(ctx, at)
	if err != nil || !s.databaseExists() {
		return nil, err
	}
	if s.shapes == nil {
		scanner := r.scanner(ctx, at)
		shapes := scanner.Shapes(ctx)
		if scanner.Err != nil {
			return nil, scanner.Err
		}
		s.shapes = shapes
	}
	return s.shapes(c.Type), nil
}

// reshaping is how a type's shape differs between two positions. A greater value is worse.
type reshaping int

const (
	shapeKept    reshaping = iota // at most, labels were added
	shapeAltered                  // some values have another text
	labelReused                   // and the old text of one now stands for another
)

// reshaping compares a column's type at two LSNs. A type that is missing at either counts as kept.
func (r *Reader) reshaping(ctx context.Context, c column, from, to pg.LSN) (reshaping, error) {
	before, err := r.shape(ctx, c, from)
	if err != nil {
		return 0, err
	}
	after, err := r.shape(ctx, c, to)
	switch {
	case err != nil, len(after) == 0, before.Within(after):
		return shapeKept, err
	case before.ReusesLabel(after):
		return labelReused, nil
	}
	return shapeAltered, nil
}

// checkTypeShapes takes the definitions that a value passes through, in order. If they have several types, each must
// keep its shape while it is in use. A successor table's last type may be altered, as when migrations are run again, as
// long as no label is reused: a text that it does not know fails to load.
func (t *Table) checkTypeShapes(ctx context.Context, columns []column) (doubts []Doubt, _ error) {
	first, final := columns[0], last(columns) // first is where the current type came into use
	for i, next := range columns[1:] {
		if next.Type == first.Type {
			continue
		}
		for _, end := range []pg.LSN{columns[i].Until, next.After} { // the transaction itself may alter or drop the type
			change, err := t.reader.reshaping(ctx, first, first.After, end)
			if err != nil {
				return nil, err
			}
			if change != shapeKept {
				doubts = doubtAllValues(next.Began, final, reasonShapeChanged)
			}
		}
		first = next
	}
	// The type never changed, so the caller compares its shape.
	if first.period == columns[0].period {
		return nil, nil
	}
	change, err := t.reader.reshaping(ctx, first, first.After, final.Until)
	if change == labelReused || (change == shapeAltered && !t.OriginalDropped()) {
		doubts = doubtAllValues(first.Began, final, reasonShapeChanged)
	}
	return doubts, err
}

// textMayBeMisread reports whether the text of an initial value may be misread today. That is so if its type was altered
// after it was printed. It is also so if a label was reused since the old rows, because callers take all labels to be of
// that time.
func (r *Reader) textMayBeMisread(ctx context.Context, c candidate) (bool, error) {
	sincePrinted, err := r.reshaping(ctx, c.column, c.printedAt, r.history.Until.LSN)
	if err != nil {
		return false, err
	}
	sinceRows, err := r.reshaping(ctx, c.column, r.history.From, r.history.Until.LSN)
	return sincePrinted != shapeKept || sinceRows == labelReused, err
}
