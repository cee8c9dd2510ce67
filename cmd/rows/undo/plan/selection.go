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

func (p *Plan) SelectsTable(t *rowchange.Table) bool {
	return p.selected == nil || p.selected[idOf(t)] != ""
}

func (p *Plan) selectsName(name string) bool {
	return p.selected == nil || slices.Contains(slices.Collect(maps.Values(p.selected)), name)
}

// selects reports whether a table of the plan's database is selected.
func (p *Plan) selects(oid pg.Oid) bool {
	return p.selected == nil || p.selected[tableID{p.DatabaseOID, oid}] != ""
}

// lookUpTables selects the tables that had the given names before or after the transactions, or else have them now.
func (p *planner) lookUpTables(ctx context.Context) error {
	if len(p.Options.Tables) == 0 {
		return nil
	}
	p.selected = map[tableID]string{}
	moments := []pg.LSN{p.Outline.Set.First().Start, p.Outline.Set.Last().End, p.Outline.Now.LSN}
	catalogs := make([]*pgcatalog.Names, len(moments))
	for _, name := range p.Options.Tables {
		var missing error
		found := false
		for i := 0; i < 2 || (i == 2 && !found); i++ {
			spelled, err := p.Outline.Source.Spell(ctx, name, pageapi.Position{Branch: p.Outline.Now.Branch, LSN: moments[i]})
			if err == nil && catalogs[i] == nil {
				catalogs[i], err = p.namesAt(ctx, moments[i])
			}
			if err != nil {
				return err
			}
			named, err := catalogs[i].Lookup(ctx, spelled)
			if errors.Is(err, pgcatalog.ErrNoRelation) {
				missing = err
				continue
			} else if err != nil {
				return err
			}
			if err := p.useDatabase(named.File.DB, catalogs[i].Databases()[named.File.DB]); err != nil {
				return err
			}
			if named.Schema == "pg_catalog" {
				return pageapi.Errorf(pageapi.Invalid, "%s is a system catalog, whose rows are not compared", name)
			}
			found, p.selected[tableID{p.DatabaseOID, named.Oid}] = true, name.String()
		}
		if !found {
			return missing
		}
	}
	for _, lsn := range moments[:2] {
		relations, err := p.RelationsAt(ctx, lsn)
		if err != nil {
			return err
		}
		var under func(pg.Oid) bool
		under = func(oid pg.Oid) bool {
			r := relations[oid]
			return r != nil && (p.selects(oid) || under(r.Parent) || slices.ContainsFunc(r.Inherits, under))
		}
		for oid, r := range relations {
			if !under(oid) {
				continue
			} else if !slices.Contains([]byte("rpmf"), r.Kind) {
				return pageapi.Errorf(pageapi.Invalid, "%s is not a table or materialized view; for a view, name one of its tables", nameOf(r))
			}
			p.selected[tableID{p.DatabaseOID, oid}] = nameOf(r)
		}
	}
	return nil
}

// Narrowed reports whether Options.Tables selects only some tables.
func (p *Plan) Narrowed() bool { return p.selected != nil }
