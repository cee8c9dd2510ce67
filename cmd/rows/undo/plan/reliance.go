package plan

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/read/pageread"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// An older undo (see older.go) writes nothing in a row in which Y has done its work already. It then relies on Y, and to
// revert Y would bring X back. This file makes a conflict of each such change of Y. It traces the rows of X up to the
// undo, and notes the tuples that Y removed or added on the way. In a row that both wrote:
//
//	X          Y                               the undo of Y
//	inserted   deleted it                      a conflict: the older undo counted the row as gone already
//	deleted    inserted it again               a conflict, unless claims.go can keep the row
//	anything   is named by the older undo too  a conflict: the two may have canceled each other
//	updated    deleted it                      returns it with a note: the older undo has reported that it left it out
//
// If a row of X cannot be traced, every row of its table may be that row.
//
// Y is olderUndo.selectedBefore. A step's From and To are the versions that it removed and added.

// sharedRows are the rows that both X and Y wrote, by the tuples of Y's writes.
type sharedRows struct {
	byTuple  map[tableTuple]origins
	untraced map[string]origins // by the name of a table in which the trace of a row was lost
}

type tableTuple struct {
	table pg.Oid
	pageread.TupleID
}

// origins says what X did first in the rows that may have led to a tuple.
type origins struct{ inserted, updated, deleted bool }

func (o origins) with(kind rowchange.Kind) origins {
	o.inserted = o.inserted || kind == rowchange.Insert
	o.updated = o.updated || kind == rowchange.Update
	o.deleted = o.deleted || kind == rowchange.Delete
	return o
}

// at returns the origins of the row that has a version.
func (e *sharedRows) at(p rowchange.Place) origins {
	if found, ok := e.byTuple[tableTuple{p.Table.OID, pageread.TupleID{TID: p.TID, Xmin: p.Xmin}}]; ok {
		return found
	}
	return e.untraced[p.Table.Top().String()]
}

// sharedRowSearch fills olderUndo.sharedRows. It takes the changes of X, and traces them in portions.
type sharedRowSearch struct {
	undo    *olderUndo
	undone  *rowchange.Set // X
	tracer  *rowtrace.Tracer
	pending []rowchange.Change
	bytes   int // of the values in pending
}

func (p *planner) newSharedRowSearch(ctx context.Context, u *olderUndo, undone *rowchange.Set) (*sharedRowSearch, error) {
	until := p.Outline.Now
	until.LSN = u.selectedBefore.Last().End
	undos, err := undomark.Read(ctx, p.Outline.Source.Pages, until, undone.First().Start)
	if err != nil {
		return nil, err
	}
	u.sharedRows = sharedRows{byTuple: map[tableTuple]origins{}, untraced: map[string]origins{}}
	tracer := p.newTracer(undone.First().Start, until, undos)
	return &sharedRowSearch{undo: u, undone: undone, tracer: tracer}, nil
}

// add takes a change of X. The rows of a database that X dropped precede the tracer's period, and are left to claims.go.
func (s *sharedRowSearch) add(ctx context.Context, c rowchange.Change) error {
	if c.Last.At < s.tracer.From {
		return nil
	}
	if endsPortion(s.pending, s.bytes, &c) {
		if err := s.flush(ctx); err != nil {
			return err
		}
	}
	s.pending = append(s.pending, c)
	s.bytes += memoryOf(&c)
	return nil
}

func (s *sharedRowSearch) flush(ctx context.Context) error {
	met := &s.undo.sharedRows
	err := s.tracer.Visits(ctx, s.undone, s.pending, func(c *rowchange.Change, v rowtrace.Visit) {
		origin := c.Steps[0].Kind
		if s.undo.selectedBefore.Contains(v.XID) {
			id := tableTuple{v.Table, v.Tuple}
			met.byTuple[id] = met.byTuple[id].with(origin)
		} else if v.IdentityUnknown {
			name := c.Table.Top().String()
			met.untraced[name] = met.untraced[name].with(origin)
		}
	})
	s.pending = s.pending[:0]
	s.bytes = 0
	return err
}

// applyReliance judges the selected steps that remain to be undone in a row.
func (s *spooler) applyReliance(r *resolved) {
	folded := r.Reversal
	for _, u := range s.olderUndos {
		for _, step := range r.change.Steps {
			remains := step.Selected && folded.DependsOn(step.At)
			if remains && step.At < u.End && s.reliesOn(u, step) {
				r.SetReliedOn(u.XID)
				s.addRelyingUndo(u.XID)
			}
		}
	}
}

func (p *planner) addRelyingUndo(undo pg.TransactionID) {
	if !slices.Contains(p.relyingUndos, undo) {
		p.relyingUndos = append(p.relyingUndos, undo)
	}
}

// noteReliance names one selection for all undos that rely on selected changes. A selection for only one of them would
// still be in conflict with the others. Claimed rows do not count, because they can remain conflicts in a wider selection.
func (p *planner) noteReliance() {
	var missing []pg.TransactionID
	for _, undo := range p.relyingUndos {
		missing = append(missing, p.Outline.Undos.Of(undo).Undoes...)
	}
	missing = slices.DeleteFunc(missing, p.Outline.Set.Contains)
	if len(missing) == 0 {
		return
	}
	p.note("what was undone in %s relies on selected changes; to include the undone transactions, select %s",
		report.Describe(slices.Sorted(slices.Values(p.relyingUndos))), xidFlag(slices.Concat(p.Outline.XIDs(), missing)))
}

// reliesOn reports whether an older undo may rely on a step of Y, by the table at the top of this file. If Y is another
// undo of X, to bring X back is why it was selected.
func (s *spooler) reliesOn(u *olderUndo, step rowchange.Step) bool {
	if own := s.Outline.Undos.Of(step.XID); own != nil && slices.ContainsFunc(u.olderXIDs, own.Covers) {
		return false
	}
	if step.Kind == rowchange.Insert {
		return u.sharedRows.at(step.To).deleted
	}
	x := u.sharedRows.at(step.From)
	switch {
	case u.Covers(step.XID):
		return x.inserted || x.updated
	case step.Kind != rowchange.Delete:
		return false
	case x.updated:
		s.note("rows return to table %s that the undo in transaction %d would have reverted if they had existed; "+
			"repeat the command that made that undo", s.current.Table, u.XID)
	}
	return x.inserted
}
