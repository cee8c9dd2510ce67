package plan

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file resolves what the user has selected: the transactions, and the database that the names of tables refer to.

// Select returns the selected transactions, or a NotFound error if there are none. A selection is a list of IDs or a
// span of the history. A span never selects an undo: a command that is run again must not revert its own work.
func Select(ctx context.Context, source *rowchange.Source, s rowchange.Selection) (*rowchange.Set, error) {
	all, err := source.Select(ctx, s)
	if err != nil || len(s.XIDs) > 0 {
		return all, err
	}
	marks, err := undomark.Read(ctx, source.Pages, pageapi.Position{Branch: s.Branch, LSN: s.To}, s.From)
	if err != nil {
		return nil, err
	}
	set := &rowchange.Set{Branch: all.Branch, Notes: all.Notes}
	for _, t := range all.Transactions {
		if marks.Of(t.XID) == nil {
			set.Transactions = append(set.Transactions, t)
		} else {
			set.Notes = append(set.Notes, fmt.Sprintf("transaction %d is marked as an undo, so only --xid selects it", t.XID))
		}
	}
	if len(set.Transactions) == 0 {
		err = pageapi.Errorf(pageapi.NotFound, "no transaction from %s to %s matches the selection", s.From, s.To)
		for _, note := range set.Notes {
			err = fmt.Errorf("%w; %s", err, note)
		}
	}
	return set, err
}

// databaseOf returns the database that a transaction wrote, or 0 if that is unknown.
func databaseOf(ctx context.Context, source *rowchange.Source, branch uint32, t *rowchange.Transaction) (db pg.Oid, err error) {
	_, err = source.Pages.Writes(ctx, pageapi.Position{Branch: branch, LSN: t.End}, t.Start, func(c pageapi.CommitWrites) error {
		db = writtenDatabase(c)
		return nil
	})
	return db, err
}

// writtenDatabase returns the database of the files that a commit wrote, or 0 if it wrote only shared catalogs.
func writtenDatabase(c pageapi.CommitWrites) (db pg.Oid) {
	for _, f := range c.Files {
		db = max(db, f.File.DB)
	}
	return db
}

// Qualify adds the database of a set's first and last transaction to the names that also match a table of another
// database. It leaves other names unchanged, so that their lookup reports any error.
func Qualify(ctx context.Context, source *rowchange.Source, set *rowchange.Set, tables []pgcatalog.RelName) []pgcatalog.RelName {
	if len(tables) == 0 {
		return nil
	}
	tables = slices.Clone(tables)
	db, _ := databaseOf(ctx, source, set.Branch, set.First())
	last, _ := databaseOf(ctx, source, set.Branch, set.Last())
	if db != last {
		return tables
	}
	for _, at := range []pg.LSN{set.First().Start, set.Last().End} {
		names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(source.Pages.Past(set.Branch)), at)
		if err != nil {
			break
		}
		for i, name := range tables {
			tables[i] = qualifyName(ctx, names, db, name)
		}
	}
	return tables
}

// qualifyName adds a database to a name if that is necessary and enough to find a table in it.
func qualifyName(ctx context.Context, names *pgcatalog.Names, db pg.Oid, name pgcatalog.RelName) pgcatalog.RelName {
	if name.Database != "" {
		return name
	}
	if found, err := names.Lookup(ctx, name); err == nil && found.File.DB == db {
		return name
	}
	qualified := name
	qualified.Database = names.Databases()[db]
	if _, err := names.Lookup(ctx, qualified); err != nil {
		return name
	}
	return qualified
}
