package rowpair

import (
	"cmp"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
)

// This file looks up lost rows among those that were loaded later, into the same table or into its successor. DDL may have
// come in between, so columns correspond by number in the same table, and otherwise by name.

// Index has loaded rows by their keys, or without a key, by all their values.
type Index struct {
	Keyed bool // the loaded table has a key, and the lost one has all its columns

	loaded  *Rows
	former  []string            // for each column of the loaded table, its name in the lost one, or ""
	shared  []int               // the columns that both have
	key     []int               // the columns by which rows are looked up
	passage rowlife.Passage     // Opaque if a type has changed, so that one value may have two texts
	byKey   map[keyDigest][]int // indexes into loaded
}

// NewIndex indexes loaded rows, so that the rows that a table has lost can be looked up among them.
func NewIndex(loaded *Rows, lost *rowchange.Table) (*Index, error) {
	top := loaded.Table
	x := &Index{loaded: loaded, former: make([]string, len(top.Columns)), passage: rowlife.Removed, byKey: map[keyDigest][]int{}}
	for i, column := range top.Columns {
		j := slices.IndexFunc(lost.Columns, func(c rowchange.Column) bool { return lost.OID == top.OID && c.Number == column.Number })
		if j < 0 {
			j = columnNamed(lost, column.Name)
		}
		// A lost row has no value in a column that its transactions Added, nor a loaded row in one that they Dropped.
		if j < 0 || lost.Columns[j].Added || column.Dropped {
			continue
		}
		old := lost.Columns[j]
		x.former[i] = old.Name
		x.shared = append(x.shared, i)
		// OldType is the type of the lost values if their transactions also changed it, and otherwise "".
		if cmp.Or(old.OldType, old.Type) != column.Type {
			x.passage = rowlife.Opaque
		}
	}
	x.Keyed = len(top.Key) > 0 && !slices.ContainsFunc(top.Key, func(i int) bool { return x.former[i] == "" })
	x.key = x.shared
	if x.Keyed {
		x.key = top.Key
	}
	return x, loaded.Each(func(n int, c rowchange.Change) error {
		key := digestColumns(x.loadedValues(c), x.key)
		x.byKey[key] = append(x.byKey[key], n)
		return nil
	})
}

// loadedValues returns an inserted row in the column order of the loaded table, from which a partition's may differ.
func (x *Index) loadedValues(c rowchange.Change) (values [][]byte) {
	for _, column := range x.loaded.Table.Columns {
		values = append(values, element(c.New, columnNamed(c.Table, column.Name)))
	}
	return values
}

// lostValues returns a deleted row in the same order, with nil for the columns that it lacks.
func (x *Index) lostValues(c rowchange.Change) (values [][]byte) {
	for _, name := range x.former {
		values = append(values, element(c.Old, columnNamed(c.Table, name)))
	}
	return values
}

// Find passes on the rows that were loaded under the key of a lost one after it was lost, each with its link to that row.
// Without a key, equal rows are paired one for one.
func (x *Index) Find(lost rowchange.Change, fn func(loaded rowchange.Change, link rowlife.Link)) error {
	old := x.lostValues(lost)
	key := digestColumns(old, x.key)
	candidates := x.byKey[key]
	for i, n := range candidates {
		loaded, err := x.loaded.get(n)
		if err != nil {
			return err
		}
		// The first step is the insertion, and Last.At is a position at which the lost row still existed.
		if loaded.Steps[0].At < lost.Last.At {
			continue
		}
		values := x.loadedValues(loaded)
		differs := func(column int) bool { return !rowout.Equal(old[column], values[column]) }
		fn(loaded, rowlife.Decide(x.passage, !slices.ContainsFunc(x.shared, differs)))
		if !x.Keyed {
			x.byKey[key] = candidates[i+1:]
			break
		}
	}
	return nil
}
