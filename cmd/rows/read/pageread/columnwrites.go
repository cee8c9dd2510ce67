package pageread

import (
	"bytes"
	"context"
	"regexp"
	"slices"

	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file tells what a transaction did to columns, from every version that it wrote of their rows in pg_attribute. The
// catalogs after its commit do not show all of that: ALTER COLUMN TYPE may keep the type, and a rewrite forgets the value
// that ADD COLUMN gave to the existing rows.

// ColumnID identifies a column in a database.
type ColumnID struct {
	Table  pg.Oid
	Number int
}

// ColumnWrite is what one transaction did to a column.
type ColumnWrite struct {
	Retyped bool // it may have run ALTER COLUMN TYPE, even to the same type; see retypedColumns
	// Missing is the content of attmissingval in one of the versions that it wrote, by the type of that version.
	Missing map[pg.Oid][]byte
}

// attributeRow is a version of a row of pg_attribute. Its fields created and removed say which of the two the
// transaction did to it.
type attributeRow struct {
	writtenTuple
	fields map[string][]byte // the stored values, by the names of the catalog's columns
}

// ColumnWrites returns an entry for each column whose row a transaction wrote.
//
// Package conversion uses it to learn how a migration changed stored values.
func ColumnWrites(ctx context.Context, pages *pageapi.Client, branch uint32, commit mvcc.Commit, db pg.Oid) (map[ColumnID]ColumnWrite, error) {
	r, err := openCommit(ctx, pages, branch, commit, db)
	if err != nil {
		return nil, err
	}
	rows, err := r.attributeRows(ctx, db)
	if err != nil {
		return nil, err
	}
	writes := map[ColumnID]ColumnWrite{}
	retyped := retypedColumns(rows)
	for _, row := range rows {
		id := row.id()
		w, ok := writes[id]
		if !ok {
			w = ColumnWrite{Retyped: retyped[id], Missing: map[pg.Oid][]byte{}}
		}
		if row.created && row.integer("atthasmissing") != 0 {
			if w.Missing[pg.Oid(row.integer("atttypid"))], err = row.missing(); err != nil {
				return nil, err
			}
		}
		writes[id] = w
	}
	return writes, nil
}

// attributeRows returns the versions that the transaction wrote or replaced, without those of system columns.
func (r *commitReader) attributeRows(ctx context.Context, db pg.Oid) (map[heap.TID]*attributeRow, error) {
	s := tabledef.Open(ctx, datadir.CatalogSource(r.before.Past), r.before.LSN, db)
	layout := s.Layouts(ctx, func(oid pg.Oid) bool { return oid == pgAttribute })[pgAttribute]
	if s.Err != nil {
		return nil, s.Err
	}
	rows := map[heap.TID]*attributeRow{}
	err := r.eachWritten(ctx, r.catalog.Relations[pgAttribute].File, r.first, func(t writtenTuple) error {
		t.Tuple.Tuple = slices.Clone(t.Tuple.Tuple)
		values, err := layout.Values(t.Tuple.Tuple, len(layout.Attributes))
		if err != nil {
			return err
		}
		row := &attributeRow{t, map[string][]byte{}}
		for i, a := range layout.Attributes {
			row.fields[a.Name] = values[i]
		}
		if row.integer("attnum") > 0 {
			rows[t.TID] = row
		}
		return nil
	})
	return rows, err
}

func (a *attributeRow) id() ColumnID {
	return ColumnID{pg.Oid(a.integer("attrelid")), a.integer("attnum")}
}

func (a *attributeRow) integer(name string) int { return int(tabledef.Integer(a.fields[name])) }

// The fields of pg_attribute that ALTER COLUMN TYPE sets, and those that only other commands do.
var (
	typeFields  = []string{"atttypid", "atttypmod", "attcollation", "attndims", "attstorage", "attcompression"}
	otherFields = []string{
		"attname", "attnotnull", "atthasdef", "atthasmissing", "attidentity", "attgenerated", "attislocal", "attinhcount", "attstattarget", "attacl",
	}
)

// attver is an entry that newer releases keep in attoptions. Each ALTER COLUMN TYPE gives a new one to its column and to
// all that follow it.
var attver = regexp.MustCompile(`pg_attver=\d+`)

// retypedColumns finds the columns for which ALTER COLUMN TYPE may have run. With the same type, that command need not
// change any field. So each update of a row counts, unless one of these explains it:
//
//   - it dropped the column, or changed a field that belongs to another command;
//   - it only passed on the new attver of a preceding column.
func retypedColumns(rows map[heap.TID]*attributeRow) map[ColumnID]bool {
	type command struct {
		table  pg.Oid
		attver string
	}
	retyped := map[ColumnID]bool{}
	stamped := map[command][]int{} // the numbers of the columns that got each new attver
	for tid, row := range rows {
		next := rows[row.Ctid()]
		if !row.removed || !HasSuccessor(tid, row.Tuple.Tuple) || next == nil || next.integer("attisdropped") != 0 {
			continue
		}
		id := row.id()
		differs := func(name string) bool { return !bytes.Equal(row.fields[name], next.fields[name]) }
		stamp := attver.Find(next.fields["attoptions"])
		restamped := stamp != nil && !bytes.Equal(stamp, attver.Find(row.fields["attoptions"]))
		if restamped {
			c := command{id.Table, string(stamp)}
			stamped[c] = append(stamped[c], id.Number)
		}
		if slices.ContainsFunc(typeFields, differs) || (!restamped && !slices.ContainsFunc(otherFields, differs)) {
			retyped[id] = true
		}
	}
	for c, numbers := range stamped {
		retyped[ColumnID{c.table, slices.Min(numbers)}] = true
	}
	return retyped
}

// missing returns the content of the one element of attmissingval.
func (a *attributeRow) missing() ([]byte, error) {
	array, err := heap.Detoast(a.fields["attmissingval"], nil) // pg_attribute has no TOAST table
	if err != nil {
		return nil, err
	}
	column := heap.Column{Length: a.integer("attlen"), Align: heap.Alignment(a.fields["attalign"][0])}
	value, _, err := column.Read(tabledef.Elements(array), 0)
	if err != nil {
		return nil, err
	}
	return column.Content(value, nil)
}
