package conversion

import (
	"context"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file describes a migration by catalog pages and notes alone. That tells whether its witnesses have to be read.

// state is a table at one position.
type state struct {
	position
	table *timeline.Definition
	// leaves store the rows: the table itself, or all partitions of its tree. DDL on a column applies to the whole tree,
	// so the rows of one partition are witnesses for all.
	leaves map[pg.Oid]*timeline.Definition
}

// stateAt reads the table at a position of a period.
func (r *Reader) stateAt(ctx context.Context, p *period, lsn pg.LSN) (*state, error) {
	s := &state{position: position{p.database, lsn}, leaves: map[pg.Oid]*timeline.Definition{}}
	definitions, err := r.definitions(ctx, s.position)
	if err != nil {
		return nil, err
	}
	s.table = definitions[p.table.Oid]
	for oid, d := range definitions {
		if d.Root == s.table.Root && d.Kind != pageread.PartitionedTable {
			s.leaves[oid] = d
		}
	}
	return s, nil
}

// migration leads from the end of one period to the start of a later one. It is a single transaction, unless a column or
// table was replaced or filled in several steps. It also describes a sweep (sweep.go), which may lie within a period.
type migration struct {
	before, after *state
	commit        mvcc.Commit                                // the one that began the later period
	writes        map[pageread.ColumnID]pageread.ColumnWrite // what that commit did to columns; nil for a sweep or another table
}

func (r *Reader) migrationBetween(ctx context.Context, from, to *period) (m *migration, err error) {
	m = &migration{commit: to.Began}
	if m.before, err = r.stateAt(ctx, from, from.Until); err != nil {
		return nil, err
	}
	if m.after, err = r.stateAt(ctx, to, to.After); err != nil {
		return nil, err
	}
	if !m.sameTable() {
		return m, nil
	}
	m.writes, err = r.columnWrites(ctx, m.commit, to.database)
	return m, err
}

func (m *migration) sameTable() bool {
	return m.before.database == m.after.database && m.before.table.Oid == m.after.table.Oid
}

// retyped reports whether ALTER COLUMN TYPE ran for the column that has a name afterwards, in the table or in a partition.
func (m *migration) retyped(name string) bool {
	for oid, leaf := range m.after.leaves {
		if m.before.leaves[oid] != nil && m.writeTo(leaf, name).Retyped {
			return true
		}
	}
	return m.writeTo(m.after.table, name).Retyped
}

// writeTo finds a column by its name, since a partition's columns may have other numbers than the root's.
func (m *migration) writeTo(table *timeline.Definition, name string) pageread.ColumnWrite {
	return m.writes[pageread.ColumnID{Table: table.Oid, Number: numberIn(table, name)}]
}

// addsOrRetypesAnyColumn reports whether any column is new or has another type afterwards. If none does, ALTER TABLE
// rewrites the table only for a USING clause.
func (m *migration) addsOrRetypesAnyColumn() bool {
	old, next := m.before.table, m.after.table
	for i, a := range old.Attributes {
		if next.Has(a.Number) && (a.Type != next.Attributes[i].Type || old.Declarations[i].Modifier != next.Declarations[i].Modifier) {
			return true
		}
	}
	return len(next.Attributes) > len(old.Attributes)
}

// mayHaveRewrittenTable reports whether PostgreSQL copied the rows to new files, and so could compute new values. If no
// table with storage lived through the migration, nothing shows that it would not have.
func (m *migration) mayHaveRewrittenTable() bool {
	survivors := 0
	for oid, old := range m.before.leaves {
		next := m.after.leaves[oid]
		if next == nil {
			continue
		}
		if old.File != next.File && pageread.Rewritten(old.Relation, next.Relation) {
			return true
		}
		survivors++
	}
	return survivors == 0
}

// mayHaveWrittenRows reports whether the transaction may have given rows new versions, by a rewrite or by statements of
// its own.
func (r *Reader) mayHaveWrittenRows(m *migration) bool {
	return m.mayHaveRewrittenTable() || r.mayHave(m, func(f pageapi.FileCount) bool { return f.Inserted+f.Updated > 0 })
}

// mayHaveRunUpdate reports whether the transaction may have run an UPDATE on the table.
func (r *Reader) mayHaveRunUpdate(m *migration) bool {
	return r.mayHave(m, func(f pageapi.FileCount) bool { return f.Updated > 0 })
}

// mayHave tests the nodes' note of what the transaction wrote to the table's files. It holds if there is no complete note.
func (r *Reader) mayHave(m *migration, test func(pageapi.FileCount) bool) bool {
	i := slices.IndexFunc(r.ddlNotes.Transactions, func(n pageapi.NotableTransaction) bool { return n.End == m.commit.End })
	if i < 0 || r.ddlNotes.Transactions[i].Partial {
		return true
	}
	files := map[pg.RelFileLocator]bool{}
	for _, s := range []*state{m.before, m.after} {
		for _, leaf := range s.leaves {
			files[leaf.File] = true
		}
	}
	return slices.ContainsFunc(r.ddlNotes.Transactions[i].Files, func(f pageapi.FileCount) bool { return files[f.File] && test(f) })
}

// recordedByAddColumn returns the stored value that ADD COLUMN recorded for the existing rows in attmissingval, or nil.
// Only leaves have that record.
func (m *migration) recordedByAddColumn(c column) []byte {
	for oid, leaf := range m.after.leaves {
		content := m.writeTo(leaf, c.Name).Missing[c.Type]
		if content != nil && m.before.leaves[oid] != nil {
			return content
		}
	}
	return nil
}

// identifyingColumns returns the names, before and after the migration, of the columns by which a witness is recognized
// when another column is examined. They are the key, if each of its columns has kept its type or prints alike in both
// types. Otherwise they are all columns that have kept their types. The examined column and generated ones are never
// used.
func (m *migration) identifyingColumns(examined column) (before, after []string) {
	old, next := m.before.table, m.after.table
	counterparts := map[int16]string{}
	var untouched []int16
	for i, a := range old.Attributes {
		j := i
		if !m.sameTable() {
			j = slices.IndexFunc(next.Attributes, func(b tabledef.Attribute) bool { return b.Name == a.Name })
		}
		storedOnBothSides := !a.Hidden && j >= 0 && !next.Attributes[j].Hidden
		if !storedOnBothSides || j+1 == examined.Number || old.Declarations[i].Generated {
			continue
		}
		b := next.Attributes[j]
		kept := a.Type == b.Type && old.Declarations[i].Modifier == next.Declarations[j].Modifier && !m.retyped(b.Name)
		if kept {
			untouched = append(untouched, int16(a.Number))
		}
		if kept || (a.Printable() && b.Printable()) { // a key that was only widened has the same text
			counterparts[int16(a.Number)] = b.Name
		}
	}
	numbers := old.Key
	if len(numbers) == 0 || slices.ContainsFunc(numbers, func(n int16) bool { return counterparts[n] == "" }) {
		numbers = untouched
	}
	for _, n := range numbers {
		before = append(before, old.Attributes[n-1].Name)
		after = append(after, counterparts[n])
	}
	return before, after
}
