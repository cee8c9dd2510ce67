package rowchange

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/cmd/rows/read/timeline"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file settles what a question about many transactions covers: one database, the part of the span in which that
// exists, and the tables that the user's names stand for. A name stands for every table that had it in the span, with
// its partitions and inheritance children.

// scope is a window of one database's history, and the tables that the user named in it.
type scope struct {
	pageread.Window
	source    *Source
	names     []pgcatalog.RelName // with their schemas
	namedOIDs map[pg.Oid]bool     // the tables that had them; complete after readSchema
	notes     []string            // about a window that is shorter than the span

	// readSchema sets these.
	catalogsAtEnds *database // at the ends of the window
	schema         *timeline.Schema
}

// scope returns one whose window is the compared span. It has no database yet.
func (c *comparison) scope() *scope {
	if c.commitCache == nil {
		c.commitCache = pageread.NewCommitCache(c.before, c.after)
	}
	window := pageread.Window{Lineage: c.commitCache, Before: c.before, After: c.after}
	return &scope{Window: window, source: c.source, namedOIDs: map[pg.Oid]bool{}}
}

// databases returns a scope for each database that exists at either end of the compared span.
func (c *comparison) databases(ctx context.Context, since pg.LSN) (map[pg.Oid]*scope, error) {
	scopes := map[pg.Oid]*scope{}
	for _, m := range []*pageread.Moment{c.before, c.after} {
		names, err := m.Names(ctx)
		if err != nil {
			return nil, err
		}
		for db := range names.Databases() {
			if scopes[db] != nil {
				continue
			}
			s := c.scope()
			s.Database = db
			s.Since = since
			if err := s.clampToDatabase(ctx, m.LSN); err != nil {
				return nil, err
			}
			scopes[db] = s
		}
	}
	return scopes, nil
}

// readSchema reads the timelines of the database's tables, and finds all that had one of the names.
func (s *scope) readSchema(ctx context.Context) (err error) {
	if s.catalogsAtEnds, err = openDatabase(ctx, s.Before, s.After, s.Database); err != nil {
		return err
	}
	if err := s.refuseMovedDatabase(ctx, s.catalogsAtEnds); err != nil {
		return err
	}
	if s.schema, err = timeline.ReadSchema(ctx, &s.Window, s.catalogsAtEnds.old, s.catalogsAtEnds.new); err != nil {
		return err
	}
	for _, name := range s.names {
		tables, err := s.schema.Named(ctx, name)
		if err != nil {
			return err
		}
		for _, oid := range tables {
			s.namedOIDs[oid] = true
		}
	}
	return nil
}

// underNamedTable reports whether the names stand for a table while it has a definition.
func (s *scope) underNamedTable(d *timeline.Definition) bool { return d.Under(s.namedOIDs) }

// underNamedTableAround reports whether the names stand for a table before or after a commit.
func (s *scope) underNamedTableAround(list timeline.Definitions, c mvcc.Commit) bool {
	return s.underNamedTable(list.At(c.Start)) || s.underNamedTable(list.At(c.End))
}

// catalogVersions calls fn for the tuples of a system catalog that the commits of the window inserted or deleted.
func (s *scope) catalogVersions(ctx context.Context, catalog relationPair, fn func(*mvcc.Version)) error {
	return s.CatalogVersions(ctx, catalog.old, catalog.new, fn)
}

// findTable sets the scope to the table that has a name at the end of the window, or else at its start, or else in between.
func (s *scope) findTable(ctx context.Context, name pgcatalog.RelName) error {
	m := s.After
	ids, err := lookup(ctx, name, m)
	if errors.Is(err, pgcatalog.ErrNoRelation) {
		m = s.Before
		ids, err = lookup(ctx, name, m)
	}
	if errors.Is(err, pgcatalog.ErrNoRelation) { // it may have come and gone
		lives, failure := pgcatalog.Find(ctx, datadir.CatalogHistory(s.source.Pages.Past(m.At.Branch)), s.After.At.LSN, name)
		// lives has the tables that had the name, most recent first. Last is the last position at which one had it.
		if failure != nil || len(lives) == 0 || lives[0].Last < s.Before.At.LSN {
			return cmp.Or(failure, err)
		}
		if m, err = s.source.moment(ctx, m.At.Branch, lives[0].Last); err != nil {
			return err
		}
		ids, err = lookup(ctx, name, m)
	}
	if err != nil {
		return err
	}
	c, err := m.Catalog(ctx, ids[0].db)
	if err != nil {
		return err
	}
	r := c.Relations[ids[0].oid]
	if !pageread.IsTable(r) {
		return notATable(r)
	}
	s.Database = ids[0].db
	s.names = []pgcatalog.RelName{{Schema: r.Schema, Relation: r.Name}}
	s.namedOIDs[r.Oid] = true
	return s.clampToDatabase(ctx, m.At.LSN)
}

// clampToDatabase narrows the window to the life of the table's database, which exists at an LSN.
func (s *scope) clampToDatabase(ctx context.Context, alive pg.LSN) error {
	branch, from := s.After.At.Branch, s.Before.At.LSN
	exists := func(lsn pg.LSN) (bool, error) {
		m, err := s.source.moment(ctx, branch, lsn)
		if err != nil {
			return false, err
		}
		names, err := m.Names(ctx)
		return err == nil && names.Databases()[s.Database] != "", err
	}
	if ok, err := exists(from); err != nil {
		return err
	} else if !ok {
		_, created, err := pageread.SearchBack(alive, pageread.Exactly, exists)
		if err != nil {
			return err
		}
		s.notes = append(s.notes, fmt.Sprintf("the table's database was created at %s; "+
			"for an earlier database of the same name, end the span before that", created))
		if s.Before, err = s.source.moment(ctx, branch, created); err != nil {
			return err
		}
	}
	if ok, err := exists(s.After.At.LSN); err != nil || ok {
		return err
	}
	last, _, err := pageread.SearchBack(s.After.At.LSN, pageread.Exactly, func(lsn pg.LSN) (bool, error) {
		// The search may step back to before the database was created, which must not look like its drop.
		ok, err := exists(max(lsn, alive))
		return !ok, err
	})
	if err != nil {
		return err
	}
	s.notes = append(s.notes, fmt.Sprintf("the table's database was dropped at %s", last))
	s.After, err = s.source.moment(ctx, branch, last)
	return err
}

// refuseMovedDatabase fails if the table's database changed its tablespace in the window. That gives all relations other
// files, and leaves no trace in the database's own catalogs.
func (s *scope) refuseMovedDatabase(ctx context.Context, d *database) error {
	moved := pageapi.Errorf(pageapi.Invalid, "the table's database was moved to another tablespace in this span; "+
		"use --to for the time before the move began, and --from for the time after it ended")
	if p := d.pair(pgClass); p.existsAtBoth() && p.old.File.Spc != p.new.File.Spc {
		return moved
	}
	positions := []pg.LSN{s.Before.At.LSN} // it may have moved back
	err := s.catalogVersions(ctx, d.pair(pgDatabase), func(v *mvcc.Version) {
		if inSpan(v.Born) && pageread.OidAt(v.Tuple.Tuple, firstColumn) == s.Database {
			positions = append(positions, v.Born.End)
		}
	})
	if err != nil || len(positions) == 1 {
		return err
	}
	tablespaces := map[pg.Oid]bool{}
	for _, lsn := range positions {
		const sharedCatalogs = 0 // in place of a database
		scanner := tabledef.Open(ctx, datadir.CatalogSource(s.Lineage), lsn, sharedCatalogs)
		oid := scanner.Tablespace(ctx, s.Database)
		if scanner.Err != nil {
			return scanner.Err
		}
		if oid != 0 {
			tablespaces[oid] = true
		}
	}
	if len(tablespaces) > 1 {
		return moved
	}
	return nil
}
