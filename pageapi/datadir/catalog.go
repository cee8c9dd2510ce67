package datadir

import (
	"context"

	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file forwards the names that moved to package pgcatalog; new code belongs there.

// Errors of package pgcatalog.
var (
	ErrNoRelation = pgcatalog.ErrNoRelation
	ErrAmbiguous  = pgcatalog.ErrAmbiguous
	ErrOutside    = pgcatalog.ErrOutside
	ErrAbsent     = pgcatalog.ErrAbsent
)

type (
	// CatalogReader reads any column of the system catalogs by name.
	CatalogReader = pgcatalog.Reader
	// Role is a row of pg_authid.
	Role pgcatalog.Role
	// DatabaseRow is a row of pg_database.
	DatabaseRow pgcatalog.Database
	// Moment is the end of a transaction.
	Moment pgcatalog.Moment
	// RelName is a relation's name, with or without its schema and database.
	RelName pgcatalog.RelName
)

// OpenCatalogs calls pgcatalog.OpenReader.
func OpenCatalogs(ctx context.Context, src Catalogs, at pg.LSN, db pg.Oid) (*CatalogReader, error) {
	return pgcatalog.OpenReader(ctx, CatalogSource(src), at, db)
}

// Roles calls pgcatalog.Roles.
func Roles(ctx context.Context, src Catalogs, at pg.LSN) ([]Role, error) {
	roles, err := pgcatalog.Roles(ctx, CatalogSource(src), at)
	return convert(roles, func(r pgcatalog.Role) Role { return Role(r) }), err
}

// Databases calls pgcatalog.Databases.
func Databases(ctx context.Context, src Catalogs, at pg.LSN) ([]DatabaseRow, error) {
	list, err := pgcatalog.Databases(ctx, CatalogSource(src), at)
	return convert(list, func(d pgcatalog.Database) DatabaseRow { return DatabaseRow(d) }), err
}

// WithExtension calls pgcatalog.WithExtension.
func WithExtension(ctx context.Context, src Catalogs, at pg.LSN, extension string) ([]string, error) {
	return pgcatalog.WithExtension(ctx, CatalogSource(src), at, extension)
}

// Sorts calls pgcatalog.Sorts.
func Sorts(ctx context.Context, src Catalogs, at pg.LSN, db pg.Oid) (bool, error) {
	return pgcatalog.Sorts(ctx, CatalogSource(src), at, db)
}

// ParseRelName calls pgcatalog.ParseRelName.
func ParseRelName(s string) (RelName, error) {
	n, err := pgcatalog.ParseRelName(s)
	return RelName(n), err
}

// String writes the name so that ParseRelName reads the same.
func (n RelName) String() string { return pgcatalog.RelName(n).String() }

// Named is a relation and its names; see pgcatalog.Named.
type Named struct {
	RelName
	Oid        pg.Oid `json:"oid"`
	Kind       string `json:"kind"`
	Of         string `json:"of,omitempty"`
	File       pg.RelFileLocator
	HasStorage bool
	Rows       float32
	partition  bool
}

func named(n pgcatalog.Named) Named {
	return Named{RelName(n.RelName), n.Oid, n.Kind, n.Of, n.File, n.HasStorage, n.Rows, n.Partition}
}

// Describe names the relation, and what it belongs to in the same database.
func (n Named) Describe() string {
	return pgcatalog.Named{RelName: pgcatalog.RelName(n.RelName), Kind: n.Kind, Of: n.Of, Partition: n.partition}.Describe()
}

// Names finds relations by name and names by file; see pgcatalog.Names.
type Names struct{ names *pgcatalog.Names }

// OpenNames calls pgcatalog.OpenNames.
func OpenNames(ctx context.Context, src Catalogs, at pg.LSN) (*Names, error) {
	names, err := pgcatalog.OpenNames(ctx, CatalogSource(src), at)
	if names == nil {
		return nil, err
	}
	return &Names{names}, err
}

// Database returns the quoted name of a database, or "" if it does not exist.
func (n *Names) Database(db pg.Oid) string { return n.names.Database(db) }

// Lookup finds the one relation that has a name.
func (n *Names) Lookup(ctx context.Context, name RelName) (Named, error) {
	found, err := n.names.Lookup(ctx, pgcatalog.RelName(name))
	return named(found), err
}

// Of names the relation that has a file. It returns false if the catalog has none.
func (n *Names) Of(ctx context.Context, file pg.RelFileLocator) (Named, bool, error) {
	found, ok, err := n.names.Of(ctx, file)
	return named(found), ok, err
}

// All names every relation that has a file, by file.
func (n *Names) All(ctx context.Context) (map[pg.RelFileLocator]Named, error) {
	all, err := n.names.All(ctx)
	if err != nil {
		return nil, err
	}
	out := make(map[pg.RelFileLocator]Named, len(all))
	for file, found := range all {
		out[file] = named(found)
	}
	return out, nil
}

// Life is the time for which a relation had a name; see pgcatalog.Life.
type Life struct {
	RelName
	Oid           pg.Oid
	Kind          string
	From, To      Moment
	Before, After string
	Last          pg.LSN
}

// Find calls pgcatalog.Find.
func Find(ctx context.Context, past Past, until pg.LSN, name RelName) ([]Life, error) {
	lives, err := pgcatalog.Find(ctx, CatalogHistory(past), until, pgcatalog.RelName(name))
	return convert(lives, func(l pgcatalog.Life) Life {
		return Life{RelName(l.RelName), l.Oid, l.Kind, Moment(l.From), Moment(l.To), l.Before, l.After, l.Last}
	}), err
}
