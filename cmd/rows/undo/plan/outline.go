package plan

import (
	"context"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/undoguard"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file makes the first, cheap stage of a plan. "everpage changes" makes one for each accident that it lists.

// Outline is the first stage of a Plan: what catalog pages and the history's record of commits tell without a clone.
type Outline struct {
	Source  *rowchange.Source   // reads the history, and starts clones
	Now     pageapi.Position    // up to which the history is read; not before the last transaction
	Set     *rowchange.Set      // not empty; it includes transactions that have been undone
	Objects *objects.Difference // what the transactions dropped, created and altered
	Undos   *undomark.Marks     // the marks of all undos from the first transaction until Now

	DroppedDatabase *DroppedDatabase    // nil unless the transactions dropped a database
	refillObjects   *objects.Difference // replaces Objects if that has a successor; see asRefill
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

func (o *Outline) dropsDatabase() bool { return o.DroppedDatabase != nil }

// canRefillSuccessor reports whether a dropped database has a successor that can take its rows.
func (o *Outline) canRefillSuccessor() bool { return o.refillObjects != nil }

// XIDs lists the transactions in the order of their commits.
func (o *Outline) XIDs() (xids []pg.TransactionID) {
	for _, t := range o.Set.Transactions {
		xids = append(xids, t.XID)
	}
	return xids
}

// AllMarkedUndone reports whether, for each of the transactions, an earlier undo claims to have left nothing out.
func (o *Outline) AllMarkedUndone() bool {
	for _, t := range o.Set.Transactions {
		if _, whole := o.Undos.UndoneBy(t.XID, t.End); !whole {
			return false
		}
	}
	return true
}

// newGuard returns the check that a destination's own history contains the transactions.
func (o *Outline) newGuard(ctx context.Context) (*undoguard.Guard, error) {
	state, err := o.Source.Pages.State(ctx, o.Now)
	if err != nil {
		return nil, err
	}
	return undoguard.New(state, o.Set.Transactions)
}
