package plan

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/schema/objects"
	"everpage/cmd/rows/undo/report"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// Two accidents may be undone in the order in which they happened: X, Y, the undo of X, and now that of Y. The undo of X is
// then an older undo. It found the database as Y had left it, and may depend on Y in ways that no row's life shows:
//
//   - X deleted a row, and Y inserted an equal one. The older undo took that for the deleted row, and wrote nothing. If it
//     were deleted now, the original would be lost. See claims.go.
//   - X deleted or updated a row, and Y dropped a column. The older undo restored the row without that column. If the column
//     returned now, it would lack the row's value.
//   - Y reversed a change of X, so that the older undo had nothing to write in that row. See reliance.go.
//   - X dropped a column, and Y deleted a row, which the older undo could therefore not fill. See unfilled.go.
//
// This file finds these, by reading the net changes of X again. Only the tables in the older undo's scope matter (scope.go).

// olderUndo is a standing undo that ran after selected transactions, and names some of those, or others that precede them.
type olderUndo struct {
	*undomark.Mark
	selectedBefore *rowchange.Set     // the selected transactions that committed before it
	olderXIDs      []pg.TransactionID // the unselected transactions that it names, and that precede the last of selectedBefore
	expired        bool               // some of them are no longer in the history
	namesSelected  bool               // it names selected transactions too

	scopeCache map[tableID]bool // a cache of inScope
	sharedRows sharedRows       // the rows that both X and Y wrote
}

// readOlderUndos sets planner.claims, planner.olderUndos and Restoration.IncompleteColumns.
//
// If the transactions of an older undo matter but are no longer in the history, it fails, unless Options.TrustKeys is
// set.
func (p *planner) readOlderUndos(ctx context.Context) error {
	p.claims = claims{}
	var columns []*objects.Object
	together := p.Outline.XIDs() // the selection that restores those columns completely
	for _, mark := range p.history.tracer.Undos.All {
		u, err := p.asOlderUndo(ctx, mark)
		if err != nil {
			return err
		}
		if u == nil {
			continue
		}
		missed, err := p.readOlderUndo(ctx, u)
		if pageapi.CodeOf(err) == pageapi.OutOfWindow {
			if p.Options.TrustKeys {
				continue
			}
			return fmt.Errorf("cannot undo %s: transaction %d has since undone older transactions, which are no longer in the history; "+
				"if those concerned other rows, add --trust-keys", p.Subject(), u.XID)
		}
		if err != nil {
			return fmt.Errorf("could not read what transaction %d has undone: %w", u.XID, err)
		}
		if len(missed) > 0 {
			columns = append(columns, missed...)
			together = slices.Concat(together, u.Undoes, []pg.TransactionID{u.XID})
		}
	}
	for _, column := range p.Outline.Objects.Destroyed {
		if slices.Contains(columns, column) {
			p.Restoration.IncompleteColumns = append(p.Restoration.IncompleteColumns, report.LeftOut{
				Object: "some values of " + column.Label,
				Reason: "an earlier undo restored rows while it was missing; to get all values back, select " + xidFlag(together),
			})
		}
	}
	return nil
}

func xidFlag(xids []pg.TransactionID) string {
	var list []string
	for _, xid := range slices.Compact(slices.Sorted(slices.Values(xids))) {
		list = append(list, fmt.Sprint(xid))
	}
	return "--xid " + strings.Join(list, ",")
}

// asOlderUndo returns nil if a mark is not that of an older undo. A transaction that is no longer in the history has the
// zero commit, and so counts as older.
func (p *planner) asOlderUndo(ctx context.Context, mark *undomark.Mark) (*olderUndo, error) {
	set := p.Outline.Set
	others := slices.DeleteFunc(slices.Clone(mark.Undoes), set.Contains)
	if !mark.Standing { // it has been undone, and relies on nothing any more
		return nil, nil
	}
	commits, err := p.Outline.Source.Pages.CommitsOf(ctx, pageapi.Position{Branch: p.Outline.Now.Branch, LSN: mark.End}, others)
	if err != nil {
		return nil, err
	}
	before := slices.DeleteFunc(slices.Clone(set.Transactions), func(t *rowchange.Transaction) bool { return t.End > mark.End })
	u := &olderUndo{Mark: mark, selectedBefore: &rowchange.Set{Branch: set.Branch, Transactions: before}, scopeCache: map[tableID]bool{}}
	u.namesSelected = len(others) < len(mark.Undoes)
	if len(before) == 0 {
		return nil, nil
	}
	for _, xid := range others {
		commit, retained := commits[xid]
		u.expired = u.expired || !retained
		if commit.End < u.selectedBefore.Last().End {
			u.olderXIDs = append(u.olderXIDs, xid)
		}
	}
	if len(u.olderXIDs) == 0 && !u.namesSelected {
		return nil, nil
	}
	return u, nil
}

// readOlderUndo finds what an older undo relies on, and returns the dropped columns whose values it could not restore.
// Those may be values of any transaction that it names, selected or not.
func (p *planner) readOlderUndo(ctx context.Context, u *olderUndo) (missed []*objects.Object, _ error) {
	absent, err := p.absentColumns(ctx, u)
	if err != nil {
		return nil, err
	}
	findMissed := func(c rowchange.Change) {
		for _, column := range absent {
			if c.Table.DatabaseOID == p.DatabaseOID && lostValue(&c, column) && !slices.Contains(missed, column) {
				missed = append(missed, column)
			}
		}
	}
	named := slices.DeleteFunc(slices.Clone(u.selectedBefore.Transactions), func(t *rowchange.Transaction) bool { return !u.Covers(t.XID) })
	if len(absent) > 0 && len(named) > 0 {
		err := p.eachChange(ctx, &rowchange.Set{Branch: u.selectedBefore.Branch, Transactions: named}, func(c rowchange.Change) error {
			findMissed(c)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	if len(u.olderXIDs) == 0 { // there is no X outside of the selection
		return missed, nil
	}
	search, err := p.newClaimSearch(u)
	if err != nil {
		return nil, err
	}
	defer search.file.Close()
	shared, err := p.readNewerChanges(ctx, u, search)
	if err != nil {
		return nil, err
	}
	if shared || len(absent) > 0 {
		err = p.readOlderChanges(ctx, u, search, findMissed)
	}
	return missed, err
}

// readNewerChanges passes the changes of Y to a search, and notes the columns that its deleted rows lack. It reports
// whether any of those changes is in the scope of both undos.
func (p *planner) readNewerChanges(ctx context.Context, u *olderUndo, search *claimSearch) (shared bool, _ error) {
	var deletedFrom []*rowchange.Table
	err := p.eachChange(ctx, u.selectedBefore, func(c rowchange.Change) error {
		if !p.maySelect(c.Table) {
			return nil
		}
		top := c.Table.Top()
		returns := c.Kind == rowchange.Delete && !u.Covers(c.XID)
		if n := len(deletedFrom); returns && (n == 0 || idOf(deletedFrom[n-1]) != idOf(top)) {
			deletedFrom = append(deletedFrom, top)
		}
		concerned, err := p.inScope(ctx, u, top)
		if err != nil || !concerned {
			return err
		}
		shared = true
		return search.addWritten(c)
	})
	if err != nil {
		return false, err
	}
	return shared, p.noteUnfilled(ctx, u, deletedFrom)
}

// readOlderChanges passes the changes of X to a search and to fn, and traces their rows.
func (p *planner) readOlderChanges(ctx context.Context, u *olderUndo, search *claimSearch, fn func(rowchange.Change)) error {
	if u.expired {
		return pageapi.Errorf(pageapi.OutOfWindow, "the transactions are not retained")
	}
	undone, err := p.Outline.Source.Select(ctx, rowchange.Selection{Branch: p.Outline.Now.Branch, XIDs: u.olderXIDs})
	if err != nil {
		return err
	}
	rows, err := p.newSharedRowSearch(ctx, u, undone)
	if err != nil {
		return err
	}
	p.olderUndos = append(p.olderUndos, u)
	err = p.eachChange(ctx, undone, func(c rowchange.Change) error {
		fn(c)
		concerned, err := p.inScope(ctx, u, c.Table)
		if err != nil || !concerned || c.Table.Materialized {
			return err
		}
		if err := search.addLost(c); err != nil {
			return err
		}
		return rows.add(ctx, c)
	})
	if err != nil {
		return err
	}
	return rows.flush(ctx)
}

// eachChange passes on the net changes of any transactions, with the rows of a database that they dropped.
func (p *planner) eachChange(ctx context.Context, set *rowchange.Set, fn func(rowchange.Change) error) error {
	o := p.Outline
	if !slices.Equal(set.Transactions, o.Set.Transactions) {
		other, err := NewOutline(ctx, o.Source, o.Now, set)
		if err != nil {
			return err
		}
		if other.dropsDatabase() && !other.canRefillSuccessor() { // it was built again, without regard to any later rows
			return nil
		}
		o = other.asRefill()
	}
	_, err := o.netChanges(ctx, rowchange.Filter{Lives: true, Undos: p.history.tracer.Undos, TrustKeys: p.Options.TrustKeys}, fn)
	return err
}

// absentColumns returns the dropped columns that neither existed nor had a successor after an older undo, in the selected
// tables that it may have dealt with.
//
// A table counts as left out if the undo was partial and is known not to have written it. A partitioned table has no
// file that could show this.
func (p *planner) absentColumns(ctx context.Context, u *olderUndo) (absent []*objects.Object, _ error) {
	dropped := slices.DeleteFunc(slices.Clone(p.Outline.Objects.Destroyed), func(o *objects.Object) bool {
		return o.Kind != "column" || (!p.selects(o.OID) && !p.Options.Related)
	})
	if len(dropped) == 0 {
		return nil, nil
	}
	then, err := p.pasts.At(ctx, u.End, p.DatabaseOID)
	if err != nil {
		return nil, err
	}
	relations, err := p.RelationsAt(ctx, u.End)
	if err != nil {
		return nil, err
	}
	for _, column := range dropped {
		table := relations[column.OID]
		if table == nil || !u.Concerns(column.OID) {
			continue
		}
		// Inserted has an entry for each file that the undo wrote, even if that is 0.
		_, wroteTable := u.Inserted[table.File]
		writesKnown := u.Inserted != nil && table.Kind != pageread.PartitionedTable
		leftOut := !u.Whole && writesKnown && !wroteTable
		present := slices.ContainsFunc(then.Columns[formatOID(column.OID)], func(c FormerColumn) bool {
			return c.Number == int(column.Column) || c.Name == column.Name
		})
		if !leftOut && !present {
			absent = append(absent, column)
		}
	}
	return absent, nil
}

// lostValue reports whether a change removed or replaced a value of a column. The OID of a column object is that of its
// table, and Column is its attnum.
func lostValue(c *rowchange.Change, column *objects.Object) bool {
	table := c.Table
	if table.OID != column.OID {
		table = table.Top()
	}
	i := slices.IndexFunc(table.Columns, func(own rowchange.Column) bool { return own.Number == int(column.Column) })
	if c.Kind == rowchange.Insert || table.OID != column.OID || i < 0 || table.Columns[i].Generated || table.Columns[i].Added {
		return false
	}
	i = columnOf(table, i).indexIn(c.Table)
	return !rowout.Equal(elementOrZero(c.Old, i), elementOrZero(c.New, i))
}
