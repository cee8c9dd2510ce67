package rowpair

import (
	"cmp"
	"slices"

	"everpage/cmd/rows/change/rowchange"
)

// This file puts the rows of a dropped table and of its successor into one order of columns, so that they can be compared.
// A lost table (id, name, phone) and a loaded one (name, id, fax) have the joint layout (name, id, fax, phone), in which
// fax counts as added and phone as dropped. A leaf is a table or partition that stores rows.
//
// Each original table has the columns from both before and after the transactions, which may have Added or Dropped
// some. OldName and OldType are those from before, or "" if they did not change. Number is the attnum, or 0 if there is
// none.

// jointLayout describes a dropped table and its successor as one table that was altered. Columns correspond by name. The
// dropped table becomes a leaf of the successor, so that its rows are still traced from its own file.
type jointLayout struct {
	top    *rowchange.Table                // the successor, with the joint columns
	shared []int                           // the columns that both tables have
	leaves map[*rowchange.Table]*jointLeaf // by their original descriptions
}

// jointLeaf is a leaf of either table, described with the joint columns.
type jointLeaf struct {
	table   *rowchange.Table
	sources []int // the original index of each column, or -1
}

func columnNamed(t *rowchange.Table, name string) int {
	return slices.IndexFunc(t.Columns, func(c rowchange.Column) bool { return c.Name == name })
}

// joinLayouts lists the successor's columns, and then those that only the lost table has. The key is the successor's if
// both tables have its columns, or else the lost table's on the same condition. It returns nil if a table is nil, or if
// the transactions added a column to the one that they dropped.
func joinLayouts(lost, loaded *rowchange.Table) *jointLayout {
	if lost == nil || loaded == nil || slices.ContainsFunc(lost.Columns, func(c rowchange.Column) bool { return c.Added }) {
		return nil
	}
	top := new(*loaded)
	top.Columns = slices.DeleteFunc(slices.Clone(loaded.Columns), func(c rowchange.Column) bool { return c.Dropped })
	l := &jointLayout{top: top, leaves: map[*rowchange.Table]*jointLeaf{}}
	for i := range top.Columns {
		c := &top.Columns[i]
		j := columnNamed(lost, c.Name)
		c.Added = j < 0
		c.OldName = ""
		c.OldType = ""
		if c.Added {
			continue
		}
		old := lost.Columns[j]
		c.Generated = c.Generated && old.Generated
		if former := cmp.Or(old.OldType, old.Type); former != c.Type {
			c.OldType = former
		}
		l.shared = append(l.shared, i)
	}
	for _, c := range lost.Columns {
		if columnNamed(top, c.Name) < 0 {
			c.Number = 0
			c.Dropped = true
			top.Columns = append(top.Columns, c)
		}
	}
	top.Key = l.sharedColumns(loaded, loaded.KeyNumbers())
	if top.Key == nil {
		top.Key = l.sharedColumns(lost, lost.KeyNumbers())
	}
	return l
}

// sharedColumns returns the joint indexes of columns of one table, or nil if the other lacks any.
func (l *jointLayout) sharedColumns(t *rowchange.Table, numbers []int16) (indexes []int) {
	for _, n := range numbers {
		own := slices.IndexFunc(t.Columns, func(c rowchange.Column) bool { return c.Number == int(n) })
		i := columnNamed(l.top, element(t.Columns, own).Name)
		if !slices.Contains(l.shared, i) {
			return nil
		}
		indexes = append(indexes, i)
	}
	return indexes
}

// leaf describes a leaf of either table with the joint columns. It keeps its OID and its own numbers of the columns.
func (l *jointLayout) leaf(original *rowchange.Table) *jointLeaf {
	if known := l.leaves[original]; known != nil {
		return known
	}
	leaf := &jointLeaf{table: new(*original)}
	leaf.table.Root = l.top
	leaf.table.Key = l.top.Key
	leaf.table.Columns = slices.Clone(l.top.Columns)
	// Loaded rows have no values in Dropped columns, but lost rows do.
	isLoaded := original.Top().OID == l.top.OID
	for i, joint := range l.top.Columns {
		source := slices.IndexFunc(original.Columns, func(c rowchange.Column) bool {
			return c.Name == joint.Name && (!isLoaded || !c.Dropped)
		})
		leaf.sources = append(leaf.sources, source)
		leaf.table.Columns[i].Number = element(original.Columns, source).Number
	}
	if original.OID == l.top.OID {
		leaf.table = l.top
	}
	l.leaves[original] = leaf
	return leaf
}

// arrange puts the values of a row, which may be nil, in the joint order.
func (l *jointLayout) arrange(t *rowchange.Table, row [][]byte) [][]byte {
	if row == nil {
		return nil
	}
	values := make([][]byte, len(l.top.Columns))
	for i, source := range l.leaf(t).sources {
		values[i] = element(row, source)
	}
	return values
}

// convert returns a change of either table in the joint layout. It reorders the values and the changed columns of each
// step of the row's life, and replaces each table that the change refers to.
func (l *jointLayout) convert(c rowchange.Change) rowchange.Change {
	tables := []**rowchange.Table{&c.Table, &c.Moved, &c.Last.Table}
	c.Old = l.arrange(c.Table, c.Old)
	c.New = l.arrange(c.Table, c.New)
	c.Steps = slices.Clone(c.Steps)
	for i := range c.Steps {
		s := &c.Steps[i]
		s.Old = l.arrange(c.Table, s.Old)
		s.New = l.arrange(c.Table, s.New)
		var changed []int
		for joint, source := range l.leaf(c.Table).sources {
			if slices.Contains(s.Changed, source) {
				changed = append(changed, joint)
			}
		}
		s.Changed = changed
		tables = append(tables, &s.From.Table, &s.To.Table)
	}
	for _, t := range tables {
		if *t != nil {
			*t = l.leaf(*t).table
		}
	}
	return c
}

// element returns list[i], or the zero value if there is none.
func element[T any](list []T, i int) (value T) {
	if i >= 0 && i < len(list) {
		value = list[i]
	}
	return value
}
