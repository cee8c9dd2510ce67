package conversion

import (
	"context"
	"slices"

	"everpage/wal/pg"
)

// This file applies all rules at once, for a caller whose rows are whole and of one position.

// Mapping says what becomes of one column when an old row is converted.
type Mapping struct {
	Old     string  // its name in the old row; empty if it was added since
	Today   string  // its name, or that of its successor; empty if it has been dropped
	Initial Initial // of an added column

	Doubts, Unconfirmed []Doubt // as Table.Doubts returns them
}

// AddedSince reports whether the old row lacks the column.
func (m Mapping) AddedSince() bool { return m.Old == "" }

// Map tells how to convert the rows that a table had at History.From. It returns a Mapping for each of today's columns,
// and then one for each old column that none continues. It returns nil if no DDL has touched the table's columns since,
// or if the table is gone without a successor.
func (r *Reader) Map(ctx context.Context, database, table pg.Oid) ([]Mapping, error) {
	t, err := r.Open(ctx, TableID{Database: database, OID: table})
	if t == nil || !t.existsToday() {
		return nil, err
	}
	old := t.originalPeriods[0].columns()
	today := t.Today()
	sameTable := !t.OriginalDropped()
	matches := Match(old, today, sameTable)
	nameDoubt := t.NameDoubt()
	var mappings []Mapping
	for i, c := range today {
		m := Mapping{Today: c.Names[0]}
		if matches[i] == NoMatch {
			m.Initial, m.Doubts, err = t.Initial(ctx, c.Number)
		} else {
			m.Old = old[matches[i]].Names[0]
			m.Doubts, m.Unconfirmed, err = t.Doubts(ctx, old[matches[i]].Number, c.Number)
		}
		if err != nil {
			return nil, err
		}
		if nameDoubt != nil {
			m.Doubts = append(m.Doubts, *nameDoubt)
		}
		mappings = append(mappings, m)
	}
	for i, c := range old {
		if !slices.Contains(matches, i) {
			mappings = append(mappings, Mapping{Old: c.Names[0]})
		}
	}
	return mappings, nil
}
