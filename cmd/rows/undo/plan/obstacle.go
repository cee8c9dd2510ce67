package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/schema/objects"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file forecasts from an outline alone whether an undo would be refused, so that "everpage changes" does not
// suggest a command that fails.

// Obstacle is a reason why the suggested undo of a whole set would be refused.
type Obstacle struct {
	Reason    string // in the database's encoding
	Skippable bool   // SkipConflicts restores other objects; otherwise only a clone has the data
}

// Obstacle returns the first obstacle that the catalogs show, or nil if only the rows can tell whether the undo
// succeeds.
func (o *Outline) Obstacle(ctx context.Context) (*Obstacle, error) {
	if o.dropsDatabase() {
		return o.databaseObstacle(ctx)
	}
	// Both databaseOf and Objects.DatabaseOID are 0 if they do not know the database, so max takes the one that does.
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

// objectObstacle is Obstacle for the objects of a database. In this order, it looks for a table whose rows an extension
// stores elsewhere, a dropped object that cannot be restored, one of which a part cannot (a gap), and a replaced
// definition that cannot be reverted.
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
	obstacle, err := o.reversionObstacle(ctx, o.Objects.Redefined)
	if err != nil || obstacle == nil {
		return nil, err
	}
	reverts, err := o.RevertsDefinitions(ctx)
	if err != nil || !reverts {
		return nil, err
	}
	return obstacle, nil
}

// reversionObstacle returns why one of some replaced definitions cannot be reverted, or nil.
func (o *Outline) reversionObstacle(ctx context.Context, reverted []objects.Redefinition) (*Obstacle, error) {
	if len(reverted) == 0 {
		return nil, nil
	}
	now, err := objects.Read(ctx, o.Catalogs(), o.Now.LSN, o.Objects.DatabaseOID)
	if err != nil {
		return nil, err
	}
	for _, d := range reverted {
		reason := d.Obstacle
		if reason == "" && !d.StandsIn(now) {
			reason = "it has been changed or dropped since"
		}
		if reason != "" {
			return &Obstacle{Reason: "undo cannot restore " + d.Label() + ": " + reason, Skippable: true}, nil
		}
	}
	return nil, nil
}

// databaseObstacle is Obstacle for a dropped database.
func (o *Outline) databaseObstacle(ctx context.Context) (*Obstacle, error) {
	d := o.DroppedDatabase
	if d.isRefused() {
		return &Obstacle{Reason: "undo cannot restore database " + d.Name + ": " + d.refusal}, nil
	}
	// A successor is refilled as if all objects had been dropped in it. Without one, the database is copied from a
	// clone, which lacks only the contents of unlogged relations.
	if !o.Rebuilds() {
		return o.asRefill().objectObstacle(ctx, d.OID)
	}
	lost, err := o.unloggedRelations(ctx)
	if err != nil || len(lost) == 0 {
		return nil, err
	}
	return &Obstacle{Reason: "undo cannot restore " + lost[0].Object + ": " + lost[0].Reason, Skippable: true}, nil
}
