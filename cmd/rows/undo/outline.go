package undo

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// Outline is the first stage of a Plan: what the catalogs and the nodes' notes tell without a clone.
type Outline struct {
	Source  *rowchange.Source
	Now     pageapi.Position // the latest position of the lineage
	Set     *rowchange.Set   // not empty; it includes transactions that have been undone
	Objects *objects.Difference
	Undos   *undomark.Marks // from the first transaction until Now

	dropped *droppedDatabase    // nil unless the transactions dropped a database
	refill  *objects.Difference // replaces Objects if that has a successor; see asRefill
}

// Select returns the selected transactions, or a NotFound error if there are none. A span never selects an undo: a
// command that is run again must not revert its own work.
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

// writtenDatabase returns 0 for a transaction that wrote only shared catalogs.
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
	db, _ := databaseOf(ctx, source, set.Branch, set.First())
	last, _ := databaseOf(ctx, source, set.Branch, set.Last())
	tables = slices.Clone(tables)
	for _, at := range []pg.LSN{set.First().Start, set.Last().End} {
		names, err := pgcatalog.OpenNames(ctx, datadir.CatalogSource(source.Pages.Past(set.Branch)), at)
		if err != nil || db != last {
			break
		}
		for i, name := range tables {
			if found, err := names.Lookup(ctx, name); name.Database == "" && (err != nil || found.File.DB != db) {
				name.Database = names.Databases()[db]
				if _, err := names.Lookup(ctx, name); err == nil {
					tables[i] = name
				}
			}
		}
	}
	return tables
}

// NewOutline outlines the undo of a set, which must not be empty.
func NewOutline(ctx context.Context, source *rowchange.Source, now pageapi.Position, set *rowchange.Set) (o *Outline, err error) {
	now.LSN = max(now.LSN, set.Last().End)
	o = &Outline{Source: source, Now: now, Set: set}
	if o.Objects, err = objects.Compare(ctx, source, set); err != nil {
		return nil, err
	}
	if o.Undos, err = undomark.Read(ctx, source.Pages, now, set.First().Start); err != nil {
		return nil, err
	}
	return o, o.findDroppedDatabase(ctx)
}

// Obstacle is a reason why the undo of a whole set, with its Flags, would be refused.
type Obstacle struct {
	Reason    string // in the database's encoding
	Skippable bool   // SkipConflicts restores other objects; otherwise only a clone has the data
}

// Obstacle returns nil if only the rows can tell whether the undo succeeds.
func (o *Outline) Obstacle(ctx context.Context) (*Obstacle, error) {
	if o.dropped != nil {
		return o.databaseObstacle(ctx)
	}
	db, err := databaseOf(ctx, o.Source, o.Set.Branch, o.Set.First())
	if db = max(db, o.Objects.DatabaseOID); err != nil || db == 0 {
		return nil, err
	}
	databases, err := pgcatalog.DatabaseNames(ctx, datadir.CatalogSource(o.Source.Pages.Past(o.Now.Branch)), o.Now.LSN)
	switch {
	case err != nil:
		return nil, err
	case databases[db] == "":
		return &Obstacle{Reason: "the database has been dropped since"}, nil
	case len(o.Objects.DDL) == 0:
		return nil, nil
	}
	return o.objectObstacle(ctx, db)
}

// objectObstacle is Obstacle for the objects of a database.
func (o *Outline) objectObstacle(ctx context.Context, db pg.Oid) (*Obstacle, error) {
	external, err := o.Source.CheckExternalRows(ctx, o.Set.Branch, o.Set.First().Start, o.Set.Last().End, db)
	if err != nil {
		return nil, err
	} else if len(external) > 0 {
		return &Obstacle{Reason: "undo cannot restore table " + external[0].Table + ": " + external[0].Reason}, nil
	}
	for _, lost := range o.Objects.Destroyed {
		if lost.Irrecoverable != "" && !lost.Internal {
			others := slices.ContainsFunc(o.Objects.Destroyed, func(d *objects.Object) bool { return d.Irrecoverable == "" && !d.Internal })
			return &Obstacle{"undo cannot restore " + lost.Label + ": " + lost.Irrecoverable, others}, nil
		}
	}
	for _, lost := range o.Objects.Destroyed {
		if len(lost.Gaps) > 0 {
			return &Obstacle{Reason: "undo cannot restore " + lost.Gaps[0].Label + ": " + lost.Gaps[0].Reason, Skippable: true}, nil
		}
	}
	return o.reversionObstacle(ctx)
}
