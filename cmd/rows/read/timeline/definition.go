package timeline

import (
	"context"
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/stored"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file has what the catalogs say about one table at one time, and lists of such definitions.

// Definition is all that is needed to find and decode the tuples of a table. It holds from Period.After through Until.
// Began and Ended are the commits at those ends, or zero at the ends of the span.
type Definition struct {
	*pgcatalog.Relation
	*tabledef.Table
	ToastFiles stored.Toast
	Root       pg.Oid   // of its partition tree; its own OID unless it is a partition
	Ancestors  []pg.Oid // the tables of which it is a partition or from which it inherits, at any depth

	// Only a Schema sets these.
	Period
	Altered []string // the columns whose rows in pg_attribute Began wrote
}

// Describe returns the definitions of the wanted relations. The scanner and the catalog are of the same position.
func Describe(ctx context.Context, s *tabledef.Scanner, c pageread.Catalog, wanted func(pg.Oid) bool) (map[pg.Oid]*Definition, error) {
	tables := s.Tables(ctx, wanted)
	if s.Err != nil {
		return nil, s.Err
	}
	definitions := map[pg.Oid]*Definition{}
	for oid, table := range tables {
		r := c.Relations[oid]
		d := &Definition{Relation: r, Table: table, Root: c.Root(r).Oid, Ancestors: ancestors(c, r)}
		if table.ToastIndex != 0 {
			d.ToastFiles = stored.Toast{Heap: c.Relations[table.Toast].File, Index: c.Relations[table.ToastIndex].File}
		}
		definitions[oid] = d
	}
	return definitions, nil
}

func ancestors(c pageread.Catalog, r *pgcatalog.Relation) (oids []pg.Oid) {
	for _, oid := range append([]pg.Oid{r.Parent}, r.Inherits...) {
		if parent := c.Relations[oid]; parent != nil {
			oids = append(oids, oid)
			oids = append(oids, ancestors(c, parent)...)
		}
	}
	return oids
}

// Under reports whether the table is one of some tables, or descends from one.
func (d *Definition) Under(tables map[pg.Oid]bool) bool {
	return tables[d.Oid] || slices.ContainsFunc(d.Ancestors, func(oid pg.Oid) bool { return tables[oid] })
}

// Has reports whether the table stores the column with an attnum.
func (d *Definition) Has(column int) bool {
	return column <= len(d.Attributes) && !d.Attributes[column-1].Hidden
}

// HasLost reports whether a column has been dropped. It also holds for a virtual column, but not for one that is yet to
// be added.
func (d *Definition) HasLost(column int) bool { return column <= len(d.Attributes) && !d.Has(column) }

// LosesColumn reports whether the next definition lacks a column of this one.
func (d *Definition) LosesColumn(next *Definition) bool {
	return slices.ContainsFunc(d.Attributes, func(a tabledef.Attribute) bool { return !a.Hidden && !next.Has(a.Number) })
}

// Definitions are successive ones of a table, with their periods. The methods need at least one.
type Definitions []*Definition

// Last returns the newest definition.
func (list Definitions) Last() *Definition { return list[len(list)-1] }

// At returns the definition at an LSN, or the nearest one.
func (list Definitions) At(lsn pg.LSN) *Definition {
	for _, d := range slices.Backward(list) {
		if d.After <= lsn {
			return d
		}
	}
	return list[0]
}

// ByFile splits the list where the table got another file.
func (list Definitions) ByFile() (parts []Definitions) {
	for i, d := range list {
		if i == 0 || d.File != list[i-1].File {
			parts = append(parts, nil)
		}
		parts[len(parts)-1] = append(parts[len(parts)-1], d)
	}
	return parts
}

// Extent returns the positions from the start of the first period to the end of the last.
func (list Definitions) Extent() mvcc.Range {
	return mvcc.Range{After: list[0].After, Until: list.Last().Until}
}
