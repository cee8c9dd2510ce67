package rowchange

import (
	"context"
	"maps"
	"slices"
	"strings"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file finds the changes between two moments that are not those of rows: tables that were created, dropped, altered,
// truncated or rewritten, and any other DDL. The history has no statements, so all of that is read from the catalogs.

// tableEvents compares the definitions of the selected tables. In each pair, old is the table at the earlier moment and
// new at the later one, or nil where it does not exist. Parent is 0 unless it is a partition.
func (c *comparison) tableEvents(ctx context.Context, d *database) (events []Event, err error) {
	columnsChanged, err := c.changedRows(ctx, d.pair(pgAttribute))
	if err != nil {
		return nil, err
	}
	var columns map[pg.Oid][]ColumnEvent
	for _, p := range d.tables() {
		var kinds []EventKind
		switch {
		case p.old == nil:
			kinds = append(kinds, Created)
		case p.new == nil:
			kinds = append(kinds, Dropped)
		default:
			if nameOf(p.old) != nameOf(p.new) || columnsChanged[p.new.Oid] {
				kinds = append(kinds, Altered)
			}
			if p.old.Parent != p.new.Parent && p.old.Parent != 0 {
				kinds = append(kinds, Detached)
			}
			if p.old.Parent != p.new.Parent && p.new.Parent != 0 {
				kinds = append(kinds, Attached)
			}
			replaced, err := c.replacements(ctx, p)
			if err != nil {
				return nil, err
			}
			kinds = append(kinds, replaced...)
		}
		for _, kind := range kinds {
			e := Event{Kind: kind, Database: d.name(), Table: nameOf(p.latest()), OID: p.latest().Oid, Encoding: d.encoding()}
			if kind == Altered && columnsChanged[e.OID] {
				if columns == nil {
					if columns, err = c.source.ColumnEvents(ctx, c.after.At.Branch, c.before.At.LSN, c.after.At.LSN, d.oid); err != nil {
						return nil, err
					}
				}
				e.Columns = columns[e.OID]
			}
			events = append(events, e)
		}
	}
	return events, nil
}

// replacement says why a commit gave a table a new file.
func replacement(old, new *pgcatalog.Relation) EventKind {
	if pageread.Rewritten(old, new) {
		return Rewritten
	}
	return Truncated
}

// replacements says why a table has different files at the two moments.
func (c *comparison) replacements(ctx context.Context, p relationPair) (kinds []EventKind, err error) {
	if p.sameFile() || !hasFile(p.new) {
		return nil, nil
	}
	if c.oneCommit {
		return []EventKind{replacement(p.old, p.new)}, nil
	}
	// The file may have been replaced several times. Go back from one replacement to the previous one, until the old
	// file is reached or both kinds have been found.
	for r, at := p.new, c.after.At.LSN; r != nil && r.File != p.old.File && at > c.before.At.LSN && len(kinds) < 2; {
		before, after, err := pageread.FileAssigned(ctx, c.source.Pages, c.after.At.Branch, r, c.before.At.LSN, at)
		if err != nil {
			return nil, err
		}
		d, err := openDatabase(ctx, before, after, r.File.DB)
		if err != nil {
			return nil, err
		}
		step := d.pair(r.Oid)
		if step.existsAtBoth() && !slices.Contains(kinds, replacement(step.old, step.new)) {
			kinds = slices.Insert(kinds, 0, replacement(step.old, step.new))
		}
		r, at = step.old, before.At.LSN
	}
	return kinds, nil
}

// otherDDL reports the system catalogs that changed, except as a side effect of the given events or of temporary tables.
//
// For example, CREATE FUNCTION yields an event for pg_proc, but CREATE TABLE yields none for pg_class or pg_type. The
// first switch skips whole catalogs that are explained, and unexplainedRows skips single rows. A shared catalog is
// compared only once for all databases. Large objects are data, so changes to them make the answer incomplete.
func (c *comparison) otherDDL(ctx context.Context, d *database, events []Event) error {
	truncated := slices.ContainsFunc(events, func(e Event) bool { return e.Kind == Truncated })
	defined := slices.ContainsFunc(events, func(e Event) bool { return e.Kind != Truncated })
	for _, p := range d.pairs(func(r *pgcatalog.Relation) bool { return pageread.IsSystem(r) && r.Kind == pageread.OrdinaryTable }) {
		r := p.latest()
		name := d.name()
		if r.File.Spc == pg.GlobalTablespace {
			name = ""
			if c.comparedSharedCatalogs[r.Oid] {
				continue
			}
			c.comparedSharedCatalogs[r.Oid] = true
		}
		switch r.Oid {
		case pgDepend, pgShdepend, pgStatistic, pgStatisticExtData, pgReplicationOrigin:
			continue // not DDL, or never changed alone
		case pgType, pgAttrdef, pgConstraint, pgInherits, pgClass:
			if defined {
				continue
			}
		}
		oids, err := c.unexplainedRows(ctx, d, p, truncated)
		if err != nil {
			return err
		}
		switch {
		case len(oids) == 0:
		case r.Oid == pgLargeobject || r.Oid == pgLargeobjectMetadata:
			c.reportUnreadable(d, r, "large objects were changed, and they are not compared")
		default:
			c.report.Events = append(c.report.Events, Event{Kind: OtherDDL, Database: name, Table: nameOf(r), OID: r.Oid})
		}
	}
	return nil
}

// ownerOffsets locates the schema or relation that a catalog's row belongs to, unless that is in its first column.
var ownerOffsets = map[pg.Oid]int{pgType: 68, pgConstraint: 68, pgAttrdef: 4}

// unexplainedRows returns an OID for each changed row of a catalog, other than those of temporary objects and those
// that the events of tables cover.
func (c *comparison) unexplainedRows(ctx context.Context, d *database, p relationPair, truncated bool) (map[pg.Oid]bool, error) {
	oids, err := c.changedOIDs(ctx, p, ownerOffsets[p.latest().Oid])
	if err != nil {
		return nil, err
	}
	switch p.latest().Oid {
	case pgClass:
		maps.DeleteFunc(oids, func(oid pg.Oid, _ bool) bool {
			// TRUNCATE also gives new files to the table's indexes and its TOAST table.
			q := d.pair(oid)
			return d.isTemporary(oid) || (truncated && q.existsAtBoth() && !q.sameFile())
		})
	case pgAttribute, pgIndex: // tables, and relations that came, went or were rebuilt, have other events
		maps.DeleteFunc(oids, func(oid pg.Oid, _ bool) bool {
			q := d.pair(oid)
			return !q.sameFile() || q.new.Persistence == pageread.Temporary || pageread.IsTable(q.new)
		})
	case pgAttrdef, pgInherits:
		maps.DeleteFunc(oids, func(oid pg.Oid, _ bool) bool { return d.isTemporary(oid) })
	case pgNamespace, pgType, pgConstraint:
		if err := c.dropTemporarySchemas(ctx, d.pair(pgNamespace), oids); err != nil {
			return nil, err
		}
	}
	return oids, nil
}

func (d *database) isTemporary(relation pg.Oid) bool {
	r := d.pair(relation).latest()
	return r != nil && r.Persistence == pageread.Temporary
}

// noteAlteredTypes adds a note if a type was changed in a way that changes how stored values read.
func (c *comparison) noteAlteredTypes(ctx context.Context, d *database) error {
	attributes, err := c.changedRows(ctx, d.pair(pgAttribute))
	if err != nil {
		return err
	}
	altered := false
	for oid := range attributes {
		altered = altered || (d.pair(oid).existsAtBoth() && d.pair(oid).new.Kind == pageread.CompositeType)
	}
	// rowBalance has an entry for each version of a row that only one of the moments sees.
	labels, err := c.rowBalance(ctx, d.pair(pgEnum), firstColumn)
	if err != nil {
		return err
	}
	changed := map[pg.Oid]bool{}
	for r := range labels { // a renamed label has an old and a new row
		altered, changed[r.oid] = altered || changed[r.oid], true
	}
	if altered {
		c.report.Notes = append(c.report.Notes, "a composite type or the label of an enum type was changed; "+
			"rows that only read differently for that reason are listed only if they were written again")
	}
	return nil
}

// dropTemporarySchemas removes the schemas that sessions make for their temporary tables from a set of OIDs.
func (c *comparison) dropTemporarySchemas(ctx context.Context, p relationPair, oids map[pg.Oid]bool) error {
	if len(oids) == 0 {
		return nil
	}
	return c.after.EachVisible(ctx, p.new.File, func(_ heap.TID, t heap.Tuple) error {
		if name := pageread.SecondName(t); strings.HasPrefix(name, "pg_temp_") || strings.HasPrefix(name, "pg_toast_temp_") {
			delete(oids, pageread.OidAt(t, firstColumn))
		}
		return nil
	})
}
