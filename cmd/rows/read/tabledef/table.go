package tabledef

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/compute/sortorder"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file reads how tuples are stored from pg_attribute, and the indexes on them from pg_index.

const pgAttribute, pgDatabase, pgIndex pg.Oid = 1249, 1262, 2610

// Attribute is a row of pg_attribute.
type Attribute struct {
	heap.Column
	Number          int
	Name            string
	Type, Collation pg.Oid
	Hidden          bool   // dropped, or virtual
	Missing         []byte // the stored value for tuples that are older than the column
}

// Layout describes the tuples of a table.
type Layout struct {
	Attributes []Attribute // indexed by attnum - 1
	columns    []heap.Column
}

// Values returns the stored values of a tuple's first n columns, including those that it is too old to have.
func (l Layout) Values(t heap.Tuple, n int) ([][]byte, error) {
	values := make([][]byte, n)
	err := t.Deform(l.columns[:n], values)
	for i := t.ColumnCount(); i < n; i++ {
		values[i] = l.Attributes[i].Missing
	}
	return values, err
}

// Layouts returns the layouts of the wanted tables. A table without columns has the zero Layout.
func (s *Scanner) Layouts(ctx context.Context, wanted func(table pg.Oid) bool) map[pg.Oid]Layout {
	var row struct {
		Attribute
		table               pg.Oid
		number, length      int16
		align, generated    byte
		dropped, hasMissing bool
		missing             []byte
	}
	layouts := map[pg.Oid]Layout{}
	s.Each(ctx, pgAttribute, Fields{
		"attrelid": Int(&row.table), "attnum": Int(&row.number), "attname": Name(&row.Name), "atttypid": Int(&row.Type),
		"attlen": Int(&row.length), "attalign": Int(&row.align), "attcollation": Int(&row.Collation),
		"attisdropped": Bool(&row.dropped), "attgenerated": Int(&row.generated), "atthasmissing": Bool(&row.hasMissing),
		"attmissingval": func(v []byte) { row.missing = Elements(v) },
	}, func() {
		if row.number < 1 || !wanted(row.table) {
			return
		}
		a, l := row.Attribute, layouts[row.table]
		a.Column = heap.Column{Length: int(row.length), Align: heap.Alignment(row.align)}
		a.Number, a.Hidden = int(row.number), row.dropped || row.generated == 'v'
		if row.hasMissing && len(row.missing) > 0 && !a.Hidden {
			a.Missing, _, s.Err = a.Read(slices.Clone(row.missing), 0)
		}
		for len(l.columns) < a.Number {
			l.Attributes, l.columns = append(l.Attributes, Attribute{}), append(l.columns, heap.Column{})
		}
		l.Attributes[a.Number-1], l.columns[a.Number-1], layouts[row.table] = a, a.Column, l
	})
	return layouts
}

// Index is a row of pg_index. Its slices have an element for each key column.
type Index struct {
	Oid, Table                      pg.Oid
	Primary, Unique, Valid, Partial bool
	ReplicaIdentity                 bool
	Unsorted                        bool    // a branch has marked it for its order; it counts as Valid, but cannot be searched
	Columns, Options                []int16 // attnum, or 0 for an expression; indoption
	Classes, Collations             []pg.Oid
}

// Indexes calls fn for each index of the database.
func (s *Scanner) Indexes(ctx context.Context, fn func(Index)) {
	var x Index
	var checkXmin bool
	s.Each(ctx, pgIndex, Fields{
		"indexrelid": Int(&x.Oid), "indrelid": Int(&x.Table), "indisprimary": Bool(&x.Primary), "indcheckxmin": Bool(&checkXmin),
		"indisunique": Bool(&x.Unique), "indisvalid": Bool(&x.Valid), "indpred": func(v []byte) { x.Partial = v != nil },
		"indkey": vector(&x.Columns, 2), "indoption": vector(&x.Options, 2),
		"indclass": vector(&x.Classes, 4), "indcollation": vector(&x.Collations, 4), "indisreplident": Bool(&x.ReplicaIdentity),
	}, func() {
		if min(len(x.Columns), len(x.Options), len(x.Collations)) < len(x.Classes) {
			s.Err = fmt.Errorf("the row of index %d is damaged", x.Oid)
			return
		}
		x.Columns = x.Columns[:len(x.Classes)] // indkey also lists the INCLUDE columns
		x.Unsorted = !x.Valid && checkXmin && s.hasStamp(ctx)
		x.Valid = x.Valid || x.Unsorted
		fn(x)
	})
}

// hasStamp reports whether an invalid index with indcheckxmin is one that a branch has marked: see sortorder.Mark.
//
// A branch is a writable copy of the server. If its machine sorts text differently from the source, it marks the
// affected indexes in that way. They still tell a table's key.
func (s *Scanner) hasStamp(ctx context.Context) bool {
	if s.stamped || s.Err != nil {
		return s.stamped
	}
	_, s.stamped, s.Err = sortorder.ReadStamp(ctx, s.reader)
	return s.stamped
}

// Tablespace returns the default tablespace of a database, or 0 if the database does not exist.
func (s *Scanner) Tablespace(ctx context.Context, db pg.Oid) (found pg.Oid) {
	var oid, tablespace pg.Oid
	s.Each(ctx, pgDatabase, Fields{"oid": Int(&oid), "dattablespace": Int(&tablespace)}, func() {
		if oid == db {
			found = tablespace
		}
	})
	return found
}
