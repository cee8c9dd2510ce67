package plan

import (
	"context"
	"maps"
	"slices"

	"everpage/cmd/rows/sqlscript"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file finds the transactions that a report blames for conflicts. An orphan is a returning row whose foreign key
// refers to a row that no longer exists.

// TransactionOf returns the transaction of a subtransaction. Any other xid, or one that the history lacks, stays as it is.
func (p *Plan) TransactionOf(ctx context.Context, xid pg.TransactionID) (pg.TransactionID, error) {
	// CommitsOf finds only top-level transactions. Find also finds subtransactions.
	commits, err := p.Outline.Source.Pages.CommitsOf(ctx, p.Outline.Now, []pg.TransactionID{xid})
	if err != nil || len(commits) > 0 {
		return xid, err
	}
	t, err := p.Outline.Source.Find(ctx, p.Outline.Now.Branch, xid)
	if err == nil {
		return t.XID, nil
	}
	if code := pageapi.CodeOf(err); code == pageapi.NotFound || code == pageapi.OutOfWindow {
		err = nil
	}
	return xid, err
}

// OrphanKeys are the values of a foreign key in the rows that lack a parent.
type OrphanKeys struct {
	*Reference
	Keys   map[string]bool // as sqlscript.ArrayText returns them
	Values map[string]bool // of their single columns
}

// ParentDeleters returns the other transactions that deleted the parents with some keys.
// It ignores the keys that only a server can print.
//
// It goes through the tenures of each parent's key: the periods in which a value stood for one row, each with the
// transaction that deleted that row. Values narrows the search, and Keys decides.
func (p *Plan) ParentDeleters(ctx context.Context, orphans []OrphanKeys) ([]pg.TransactionID, error) {
	tracer := p.newTracer(p.Outline.Set.First().Start, p.Outline.Now, p.Outline.Undos)
	deleters := map[pg.TransactionID]bool{}
	for _, o := range orphans {
		wanted := func(value []byte) bool { return o.Values[string(value)] }
		search := rowtrace.KeySearch{Parent: o.Parent, At: o.At, Last: p.Outline.Set.Last().Start, Wanted: wanted, IncludeVacated: true}
		err := tracer.Tenures(ctx, search, func(t rowtrace.Tenure) error {
			key, printed := t.Texts()
			deletedByOthers := t.DeletedBy != 0 && !p.Outline.Set.Contains(t.DeletedBy)
			if printed && o.Keys[string(sqlscript.ArrayText(key))] && deletedByOthers {
				deleters[t.DeletedBy] = true
			}
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return slices.Sorted(maps.Keys(deleters)), nil
}
