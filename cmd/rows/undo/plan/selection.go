package plan

import (
	"context"
	"errors"
	"maps"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/pageapi"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file resolves Options.Tables to the OIDs of tables, with their partitions and inheritance children. The rows of
// other tables are planned too, but are not marked as selected. Package apply evaluates Options.Where and
// Options.Related.

type tableID struct{ database, oid pg.Oid }

func idOf(t *rowchange.Table) tableID { return tableID{t.DatabaseOID, t.OID} }

func nameOf(r *pgcatalog.Relation) string {
	return pgcatalog.RelName{Schema: r.Schema, Relation: r.Name}.String()
}

// SelectsTable reports whether Options.Tables includes a table or partition, or is empty.
func (p *Plan) SelectsTable(t *rowchange.Table) bool {
	return !p.HasTableFilter() || p.selected[idOf(t)] != ""
}

// selectsName is SelectsTable for a name with its schema.
func (p *Plan) selectsName(name string) bool {
	return !p.HasTableFilter() || slices.Contains(slices.Collect(maps.Values(p.selected)), name)
}

// selects reports whether a table of the plan's database is selected.
func (p *Plan) selects(oid pg.Oid) bool {
	return !p.HasTableFilter() || p.selected[tableID{p.DatabaseOID, oid}] != ""
}

// lookUpTables sets Plan.selected.
func (p *planner) lookUpTables(ctx context.Context) error {
	if len(p.Options.Tables) == 0 {
		return nil
	}
	p.selected = map[tableID]string{}
	before := &namesAtPosition{lsn: p.Outline.Set.First().Start}
	after := &namesAtPosition{lsn: p.Outline.Set.Last().End}
	now := &namesAtPosition{lsn: p.Outline.Now.LSN}
	for _, name := range p.Options.Tables {
		if err := p.lookUpTable(ctx, name, before, after, now); err != nil {
			return err
		}
	}
	if err := p.selectDescendants(ctx, before.lsn); err != nil {
		return err
	}
	return p.selectDescendants(ctx, after.lsn)
}

type namesAtPosition struct {
	lsn   pg.LSN
	names *pgcatalog.Names // nil until they are needed
}

// lookUpTable selects the tables that had a name before or after the transactions. These are two if a table was dropped
// and created again. If there is none, it selects the one that has the name now.
func (p *planner) lookUpTable(ctx context.Context, name pgcatalog.RelName, before, after, now *namesAtPosition) error {
	found := false
	for _, at := range []*namesAtPosition{before, after} {
		err := p.selectNamed(ctx, name, at)
		if errors.Is(err, pgcatalog.ErrNoRelation) {
			continue
		}
		if err != nil {
			return err
		}
		found = true
	}
	if found {
		return nil
	}
	return p.selectNamed(ctx, name, now)
}

// selectNamed selects the relation that has a name at one position.
func (p *planner) selectNamed(ctx context.Context, name pgcatalog.RelName, at *namesAtPosition) error {
	// Spell converts the user's UTF-8 to the encoding of the database.
	spelled, err := p.Outline.Source.Spell(ctx, name, pageapi.Position{Branch: p.Outline.Now.Branch, LSN: at.lsn})
	if err != nil {
		return err
	}
	if at.names == nil {
		if at.names, err = p.namesAt(ctx, at.lsn); err != nil {
			return err
		}
	}
	named, err := at.names.Lookup(ctx, spelled)
	if err != nil {
		return err
	}
	if err := p.useDatabase(named.File.DB, at.names.Databases()[named.File.DB]); err != nil {
		return err
	}
	if named.Schema == "pg_catalog" {
		return pageapi.Errorf(pageapi.Invalid, "%s is a system catalog, whose rows are not compared", name)
	}
	p.selected[tableID{p.DatabaseOID, named.Oid}] = name.String()
	return nil
}

// selectDescendants adds the partitions and inheritance children that the selected tables had at a position. It refuses
// a selected relation that has no rows of its own.
func (p *planner) selectDescendants(ctx context.Context, lsn pg.LSN) error {
	const kindsWithRows = "rpmf" // pg_class.relkind: table, partitioned table, materialized view, foreign table
	relations, err := p.RelationsAt(ctx, lsn)
	if err != nil {
		return err
	}
	var included func(pg.Oid) bool
	included = func(oid pg.Oid) bool {
		r := relations[oid]
		return r != nil && (p.selects(oid) || included(r.Parent) || slices.ContainsFunc(r.Inherits, included))
	}
	for oid, r := range relations {
		if !included(oid) {
			continue
		}
		if !slices.Contains([]byte(kindsWithRows), r.Kind) {
			return pageapi.Errorf(pageapi.Invalid, "%s is not a table or materialized view; for a view, name one of its tables", nameOf(r))
		}
		p.selected[tableID{p.DatabaseOID, oid}] = nameOf(r)
	}
	return nil
}

// HasTableFilter reports whether Options.Tables selects only some tables.
func (p *Plan) HasTableFilter() bool { return p.selected != nil }
