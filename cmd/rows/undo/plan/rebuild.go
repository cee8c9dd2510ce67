package plan

import (
	"context"
	"fmt"

	"everpage/cmd/rows/schema/inventory"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/report"
	"everpage/cmd/rows/undo/undoguard"
)

// This file plans the undo of a DROP DATABASE whose name is free. apply.Rebuild carries it out.

// Rebuild is the plan for a dropped database whose name is free. It has no rows, which are copied from a clone.
// If an earlier undo has built the database, only Outline and Options are set.
type Rebuild struct {
	Outline    *Outline
	Options    Options
	Guard      *undoguard.Guard    // recognizes the servers on which the database was dropped
	Properties Properties          // its locale, owner, limits, grants and settings
	Inventory  inventory.Inventory // what the copy must have
	Unlogged   []report.LeftOut    // the relations whose contents are lost
}

// ReadRebuild completes an outline that Rebuilds.
func ReadRebuild(ctx context.Context, outline *Outline, options Options) (_ *Rebuild, err error) {
	r := &Rebuild{Outline: outline, Options: options}
	switch d := outline.DroppedDatabase; {
	case d.isRefused():
		return nil, outline.RefuseDatabase(d.refusal)
	case d.Rebuilt:
		return r, nil
	case len(options.Tables) > 0:
		return nil, outline.RefuseDatabase("--table needs a database of that name, so create it first or omit the flag")
	}
	if r.Unlogged, err = outline.unloggedRelations(ctx); err != nil {
		return nil, err
	}
	// Drop.Start is the last position at which the database was intact.
	then, err := objects.Read(ctx, outline.Catalogs(), outline.DroppedDatabase.Drop.Start, outline.DroppedDatabase.OID)
	if err != nil {
		return nil, err
	}
	r.Inventory = inventory.OfDatabase(then)
	if r.Guard, err = outline.newGuard(ctx); err != nil {
		return nil, err
	}
	if r.Properties, err = outline.readProperties(ctx); err != nil {
		return nil, err
	}
	return r, nil
}

// InterimPrefix begins the name under which a Rebuild creates its database.
const InterimPrefix = "everpage_undo_"

// InterimName returns the name of the database while it is being built. That is the same in each run for one drop, so
// that a run finds what an interrupted one has left.
func (d *DroppedDatabase) InterimName() string {
	return fmt.Sprintf("%s%d_%x", InterimPrefix, d.OID, uint64(d.Drop.End))
}
