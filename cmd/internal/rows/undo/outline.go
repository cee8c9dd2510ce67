package undo

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/internal/rows/objects"
	"everpage/cmd/internal/rows/rowchange"
	"everpage/cmd/internal/rows/undomark"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/pgcatalog"
)

// Outline is the first stage of a Plan: what the catalogs and the nodes' notes tell without a clone.
type Outline struct {
	Source  *rowchange.Source
	Now     pageapi.Position // the latest position of the lineage
	Set     *rowchange.Set   // not empty; it includes transactions that have been undone
	Objects *objects.Difference
	Undos   *undomark.Marks // from the first transaction until Now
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

// NewOutline outlines the undo of a set, which must not be empty.
func NewOutline(ctx context.Context, source *rowchange.Source, now pageapi.Position, set *rowchange.Set) (o *Outline, err error) {
	now.LSN = max(now.LSN, set.Last().End)
	o = &Outline{Source: source, Now: now, Set: set}
	if o.Objects, err = objects.Compare(ctx, source, set); err != nil {
		return nil, err
	}
	o.Undos, err = undomark.Read(ctx, source.Pages, now, set.First().Start)
	return o, err
}

// Obstacle is a reason why the plain undo of a whole set would be refused.
type Obstacle struct {
	Reason    string // in the database's encoding
	Skippable bool   // SkipConflicts restores other objects; otherwise only a clone has the data
}

// Obstacle returns nil if only the rows can tell whether the undo succeeds.
func (o *Outline) Obstacle(ctx context.Context) (*Obstacle, error) {
	first, db := o.Set.First(), o.Objects.DatabaseOID
	_, err := o.Source.Pages.Writes(ctx, pageapi.Position{Branch: o.Set.Branch, LSN: first.End}, first.Start, func(c pageapi.CommitWrites) error {
		for _, f := range c.Files {
			db = max(db, f.File.DB)
		}
		return nil
	})
	if err != nil || db == 0 {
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
	external, err := o.Source.CheckExternalRows(ctx, o.Set.Branch, first.Start, o.Set.Last().End, db)
	if err != nil {
		return nil, err
	} else if len(external) > 0 {
		return &Obstacle{Reason: "undo cannot restore table " + external[0].Table + ": " + external[0].Reason}, nil
	}
	for _, lost := range o.Objects.Destroyed {
		if lost.Kind == "database" {
			return &Obstacle{Reason: "undo cannot restore a dropped database, but a clone has it"}, nil
		} else if lost.Irrecoverable != "" && !lost.Internal {
			others := slices.ContainsFunc(o.Objects.Destroyed, func(d *objects.Object) bool { return d.Irrecoverable == "" && !d.Internal })
			return &Obstacle{"undo cannot restore " + lost.Label + ": " + lost.Irrecoverable, others}, nil
		}
	}
	return nil, nil
}
