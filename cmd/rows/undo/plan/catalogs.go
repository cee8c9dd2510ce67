package plan

import (
	"context"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file reads the names of databases and relations at a position of the history, from catalog pages and without a
// clone.

func (p *Plan) namesAt(ctx context.Context, lsn pg.LSN) (*pgcatalog.Names, error) {
	return pgcatalog.OpenNames(ctx, datadir.CatalogSource(p.Outline.Source.Pages.Past(p.Outline.Now.Branch)), lsn)
}

// Catalogs returns the source of catalog pages for any position of the outline's history.
func (o *Outline) Catalogs() pgcatalog.Source {
	return datadir.CatalogSource(o.Source.Pages.Past(o.Now.Branch))
}

// relationsIn returns the relations of a database by OID, or nil if it does not exist at the position. Before the drop
// of a database, the OID of its successor stands for it.
func (o *Outline) relationsIn(ctx context.Context, db pg.Oid, at pg.LSN) (map[pg.Oid]*pgcatalog.Relation, error) {
	db = o.databaseAt(db, at)
	names, err := pgcatalog.OpenNames(ctx, o.Catalogs(), at)
	if err != nil || names.Databases()[db] == "" {
		return nil, err
	}
	return names.Relations(ctx, db)
}

// RelationsAt returns the relations of the plan's database, if it exists.
func (p *Plan) RelationsAt(ctx context.Context, lsn pg.LSN) (map[pg.Oid]*pgcatalog.Relation, error) {
	return p.Outline.relationsIn(ctx, p.DatabaseOID, lsn)
}

// CatalogOf returns the name, encoding and relations of a database at a position.
func (o *Outline) CatalogOf(ctx context.Context, db pg.Oid, at pg.LSN) (pageread.Catalog, error) {
	m, err := pageread.Open(ctx, o.Source.Pages, o.Now.Branch, at)
	if err != nil {
		return pageread.Catalog{}, err
	}
	return m.Catalog(ctx, db)
}
