package pageread

import (
	"context"
	"slices"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file lists the relations of a database at one moment, and tells of which the history has the rows.

// HeapMethod is the OID of the access method heap.
const HeapMethod pg.Oid = 2

// Catalog is pg_class of one database at one moment. It is empty if the database does not exist.
type Catalog struct {
	Database  string
	Encoding  string
	Relations map[pg.Oid]*pgcatalog.Relation
}

// Catalog reads the relations of a database.
func (m *Moment) Catalog(ctx context.Context, db pg.Oid) (c Catalog, err error) {
	names, err := m.Names(ctx)
	if err != nil {
		return c, err
	}
	if c.Database = names.Databases()[db]; c.Database == "" {
		return c, nil
	}
	encodings, err := names.Encodings(ctx)
	if err != nil {
		return c, err
	}
	c.Encoding = encodings[db]
	c.Relations, err = names.Relations(ctx, db)
	// A table whose file is numbered after another relation has taken that file over, so its rows were copied.
	// pg_repack leaves this state, because it drops its transient table later.
	for oid, r := range c.Relations {
		r.Copied = r.Copied || (r.File.Rel != oid && c.Relations[r.File.Rel] != nil)
	}
	return c, err
}

// Root returns the top of a relation's partition tree, or the relation itself.
func (c Catalog) Root(r *pgcatalog.Relation) *pgcatalog.Relation {
	for c.Relations[r.Parent] != nil {
		r = c.Relations[r.Parent]
	}
	return r
}

// Under reports whether a relation is one of the given tables or a partition of one, or inherits from one.
func (c Catalog) Under(oid pg.Oid, tables map[pg.Oid]bool) bool {
	r := c.Relations[oid]
	return r != nil && (tables[oid] || c.Under(r.Parent, tables) ||
		slices.ContainsFunc(r.Inherits, func(parent pg.Oid) bool { return c.Under(parent, tables) }))
}

// WhyUnreadable is empty if the history has the rows of a table, or if r is nil. A partitioned table has no rows of its
// own, so none are missing.
func WhyUnreadable(r *pgcatalog.Relation) string {
	switch {
	case r == nil || r.Kind == 'p':
		return ""
	case r.Kind == 'f':
		return "it is a foreign table, whose rows are on another server"
	case r.Persistence == 'u':
		return "it is unlogged, so its rows are not in the WAL"
	case r.Method != HeapMethod:
		return "its access method is not heap"
	}
	return ""
}

// Rewritten reports whether the commit that gave a table a new file copied its rows, unlike TRUNCATE.
//
// Copied says that the file was filled as a transient table, as by VACUUM FULL. It is reliable only if new was read at
// the end of that commit. SET TABLESPACE copies the file without such a table.
func Rewritten(old, new *pgcatalog.Relation) bool { return new.Copied || new.File.Spc != old.File.Spc }

// Table returns the plain or partitioned table that has a name, or nil.
func (c Catalog) Table(schema, name string) *pgcatalog.Relation {
	for _, r := range c.Relations {
		if (r.Kind == 'r' || r.Kind == 'p') && r.Schema == schema && r.Name == name {
			return r
		}
	}
	return nil
}

// IsSystem reports whether a relation is one of PostgreSQL's own in pg_catalog.
func IsSystem(r *pgcatalog.Relation) bool {
	return r.Schema == "pg_catalog" && r.Oid < pg.FirstNormalOid
}

// IsTable reports whether a relation is a user's table, partitioned, foreign or not, or a materialized view.
func IsTable(r *pgcatalog.Relation) bool {
	return (r.Kind == 'r' || r.Kind == 'p' || r.Kind == 'm' || r.Kind == 'f') && r.Persistence != 't' && !IsSystem(r)
}
