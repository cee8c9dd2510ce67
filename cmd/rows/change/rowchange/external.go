package rowchange

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/hint"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/read/tabledef"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file recognizes tables whose rows are not all in their own files. TimescaleDB moves the rows of a compressed chunk
// into another table, so reading the chunk alone would silently miss them.

// CheckExternalRows returns the tables that were dropped or truncated between two LSNs, wholly or in part, and whose rows
// an extension stored outside them. It needs no clone.
func (s *Source) CheckExternalRows(ctx context.Context, branch uint32, from, to pg.LSN, db pg.Oid) ([]Unreadable, error) {
	c, err := s.newComparison(ctx, Span{Branch: branch, From: from, To: to}, anyCommits)
	if err != nil {
		return nil, err
	}
	d, err := openDatabase(ctx, c.before, c.after, db)
	if err != nil {
		return nil, err
	}
	return d.appendCompressedHypertables(ctx, nil, c.before, c.after)
}

// appendCompressedHypertables adds the hypertables with compressed chunks to a list, if they or their chunks are
// selected by name, or have lost a file. Other changes to them are complete as changes to the extension's own tables.
//
// A hypertable is the table that the user sees, and its chunks inherit from it.
func (d *database) appendCompressedHypertables(ctx context.Context, list []Unreadable, before, after *pageread.Moment) ([]Unreadable, error) {
	affected := map[pg.Oid]bool{}
	for _, p := range d.tables() {
		lostFile := p.old != nil && !p.sameFile()
		if d.hasNamedTables() || lostFile {
			for _, parent := range p.latest().Inherits {
				affected[parent] = true
			}
		}
	}
	if len(affected) == 0 {
		return list, nil
	}
	for i, m := range []*pageread.Moment{before, after} {
		compressed, err := compressedHypertables(ctx, m, d.oid, []pageread.Catalog{d.old, d.new}[i])
		if err != nil {
			return nil, fmt.Errorf("could not read the catalog of extension timescaledb: %w", err)
		}
		for _, r := range compressed {
			if affected[r.Oid] && !slices.ContainsFunc(list, func(u Unreadable) bool { return u.Table == nameOf(r) }) {
				list = append(list, d.unreadable(r, hint.ExternalRows("timescaledb", d.name(), nameOf(r), m.At.Branch, m.At.LSN)))
			}
		}
	}
	return list, nil
}

// compressedHypertables reads from TimescaleDB's own tables which hypertables have a compressed chunk at a moment. It
// returns none if the database lacks those tables.
func compressedHypertables(ctx context.Context, m *pageread.Moment, db pg.Oid, c pageread.Catalog) (tables []*pgcatalog.Relation, err error) {
	const extensionSchema, compressedStatus = "_timescaledb_catalog", 1
	byName := map[[2]string]*pgcatalog.Relation{}
	for _, r := range c.Relations {
		byName[[2]string{r.Schema, r.Name}] = r
	}
	chunks, hypertables := byName[[2]string{extensionSchema, "chunk"}], byName[[2]string{extensionSchema, "hypertable"}]
	if chunks == nil || hypertables == nil {
		return nil, nil
	}
	var id, status pg.Oid
	var name [2]string
	compressed, s := map[pg.Oid]bool{}, tabledef.Open(ctx, datadir.CatalogSource(m.Past), m.At.LSN, db)
	s.Each(ctx, chunks.Oid, tabledef.Fields{"hypertable_id": tabledef.Int(&id), "status": tabledef.Int(&status)}, func() {
		compressed[id] = compressed[id] || status&compressedStatus != 0
	})
	s.Each(ctx, hypertables.Oid, tabledef.Fields{"id": tabledef.Int(&id), "schema_name": tabledef.Name(&name[0]), "table_name": tabledef.Name(&name[1])}, func() {
		if compressed[id] && byName[name] != nil {
			tables = append(tables, byName[name])
		}
	})
	return tables, s.Err
}
