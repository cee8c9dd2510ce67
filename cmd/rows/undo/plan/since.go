package plan

import (
	"context"
	"fmt"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/change/rowout"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file answers what has happened after Outline.Now, since the application goes on while the undo is planned.
// Package apply asks once it has locked the rows. The answers are new values; the plan stays as it is.

// LaterState is what has become of a row of a batch after the plan was made.
type LaterState struct {
	N           int64 // its number in the batch
	KeepsKey    bool  // it still exists, with the same key
	Deleted     bool
	GoneAlready bool             // the undo would delete it, and another transaction has done so
	StoredAgain bool             // others have stored all its values again, which is a conflict
	Xmin        pg.TransactionID // of its latest version
	Writer      pg.TransactionID // the last transaction that wrote it, or 0
	Edited      []bool           // by column of Batch.Table: a transaction changed it
	Written     []bool           // the same, or it may have stored its value again

	action Action
	marks  []byte // as in Row
}

// Since follows the rows with some ascending numbers from Outline.Now to a later position, and returns a state for each.
// It reads from the batch where each row was at Now, and traces the rows of each leaf together. A row that is to be
// inserted, or is in conflict already, is not followed.
func (p *Plan) Since(ctx context.Context, b *Batch, numbers []int64, until pageapi.Position) ([]LaterState, error) {
	states := make([]LaterState, len(numbers))
	traces := make([]*rowtrace.Trace, len(numbers))
	leaves := make([]*rowchange.Table, len(numbers))
	byLeaf := map[*rowchange.Table][]*rowtrace.Trace{}
	in := b.Reader()
	var row *Row
	var read int64
	for i, n := range numbers {
		for ; read < n; read++ {
			var err error
			if row, err = in.Next(); err != nil {
				return nil, err
			}
		}
		states[i] = LaterState{N: n, action: row.Action, marks: slices.Clone(row.Marks)}
		states[i].Edited = make([]bool, len(b.Table.Columns))
		states[i].Written = make([]bool, len(b.Table.Columns))
		if row.Action == Insert || row.State != rowlife.Pending {
			continue
		}
		leaf := b.Leaves[row.leafOfNewVersion()]
		leaves[i] = leaf
		traces[i] = &rowtrace.Trace{At: p.Outline.Now.LSN, FollowReinsert: true, FollowKeylessReinsert: row.Action == Delete}
		traces[i].TID, traces[i].Xmin = row.TID, row.Xmin
		byLeaf[leaf] = append(byLeaf[leaf], traces[i])
	}
	tracer := &rowtrace.Tracer{Pages: p.Outline.Source.Pages, From: p.Outline.Now.LSN, Until: until, TrustKeys: p.Options.TrustKeys}
	columns := map[*rowchange.Table][]rowlife.Column{}
	for leaf, list := range byLeaf {
		var noCounters []string
		columns[leaf] = describeColumns(leaf, noCounters)
		if err := tracer.Follow(ctx, leaf, list); err != nil {
			return nil, fmt.Errorf("could not read the latest changes of table %s: %w", rowout.Escape(leaf.String()), err)
		}
	}
	for i, t := range traces {
		if t != nil {
			states[i].set(t, leaves[i], b.Table, columns[leaves[i]])
		}
	}
	return states, nil
}

// set fills the state from a finished trace. As in rowlife.Fold, an update that may repeat the accident has written all
// columns. The row is StoredAgain if it was deleted and has returned, or if it is to be deleted and an update changed
// nothing.
func (s *LaterState) set(t *rowtrace.Trace, leaf, top *rowchange.Table, columns []rowlife.Column) {
	s.KeepsKey = t.KeepsKey(leaf)
	s.Deleted = t.Fate == rowtrace.RowDeleted
	s.GoneAlready = s.Deleted && s.action == Delete && !rowlife.HasUnknownLink(t.Events, len(leaf.Columns))
	s.Xmin = t.Xmin
	// Either mark says that the transactions changed the column.
	selected := func(column int) bool {
		return elementOrZero(s.marks, columnOf(leaf, column).indexIn(top))&(MarkDiffers|MarkUnrevertible) != 0
	}
	for _, e := range t.Events {
		repeats := e.MayRepeatSelected(columns, selected)
		s.Writer = e.XID
		if e.Kind == rowlife.Insert || (e.HasNoOpUpdate && s.action == Delete) {
			s.StoredAgain = s.KeepsKey
		}
		for i, column := range top.Columns {
			restated := repeats && !column.Dropped && !column.Added
			s.Edited[i] = s.Edited[i] || slices.Contains(e.Changed, columnOf(top, i).indexIn(leaf))
			s.Written[i] = s.Written[i] || restated || s.Edited[i]
		}
	}
}

// RefuseOtherUndos fails if other transactions have been undone in the plan's scope between Outline.Now and a later
// position. Either undo may rely on what the other reverts.
func (p *Plan) RefuseOtherUndos(ctx context.Context, now pageapi.Position) error {
	undos, err := undomark.Read(ctx, p.Outline.Source.Pages, now, p.Outline.Now.LSN)
	if err != nil {
		return err
	}
	unselected := func(xid pg.TransactionID) bool { return !p.Outline.Set.Contains(xid) }
	for _, m := range undos.All {
		if slices.ContainsFunc(m.Undoes, unselected) && slices.ContainsFunc(p.Scope, m.Concerns) {
			return fmt.Errorf("transaction %d has undone other changes of the same tables in the meantime; run the command again", m.XID)
		}
	}
	return nil
}

// UndosUntil returns the marks up to a later position. It fails if another undo of the transactions has committed since
// the plan was made.
func (p *Plan) UndosUntil(ctx context.Context, now pageapi.Position) (*undomark.Marks, error) {
	undos, err := undomark.Read(ctx, p.Outline.Source.Pages, now, p.Outline.Set.First().Start)
	if err != nil {
		return nil, err
	}
	for _, m := range undos.All {
		if m.End > p.Outline.Now.LSN && slices.ContainsFunc(m.Undoes, p.Outline.Set.Contains) {
			return nil, fmt.Errorf("transaction %d has undone selected changes in the meantime; run the command again", m.XID)
		}
	}
	return undos, nil
}
