package rowtrace

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/undomark"
	"everpage/pageapi"
	"everpage/wal/pg"
)

// This file begins traces at the changes of the selected transactions. Package rowchange has read each life up to its last
// selected change, as steps with printed values. The trace takes over those steps, and adds what followed.

// Lives continues changes of the selected transactions in one partition tree up to Until. They must have been read with
// rowchange.Filter.Lives. The events of each trace are the whole life from the first selected change on.
//
// The trace of a deleted row begins as absent, and searches for its return. If it finds none, doubtAbsence checks whether
// an undo may have restored the row unrecognized.
func (t *Tracer) Lives(ctx context.Context, changes []rowchange.Change) ([]Trace, error) {
	t.findWiderUndos()
	traces := make([]Trace, len(changes))
	byTable := map[*rowchange.Table][]*Trace{}
	for i := range changes {
		c, r := &changes[i], &traces[i]
		*r = Trace{TID: c.Last.TID, Xmin: c.Last.Xmin, At: t.Selected.Of(c.XID).End}
		// The undo would delete an inserted row. If others deleted it and inserted an equal one, that is a conflict
		// even without a key, so its return is searched for.
		r.FollowKeylessReinsert = c.Steps[0].Kind == rowchange.Insert && c.Kind != rowchange.Delete
		for _, s := range c.Steps {
			r.Events = append(r.Events, s.Event)
		}
		if c.Kind == rowchange.Delete && r.At < t.Until.LSN {
			last, err := t.locate(ctx, c.Last)
			if err != nil {
				return nil, err
			}
			r.last = *last
			r.Fate = RowDeleted
			r.FollowReinsert = true
		}
		byTable[c.Table] = append(byTable[c.Table], r)
	}
	if err := t.hashSteps(ctx, changes, traces); err != nil {
		return nil, err
	}
	for table, list := range byTable {
		if err := t.Follow(ctx, table, list); err != nil {
			return nil, err
		}
	}
	for i := range traces {
		if changes[i].Kind != rowchange.Delete {
			continue
		}
		if err := t.doubtAbsence(ctx, &traces[i]); err != nil {
			return nil, err
		}
		if traces[i].isBack(&changes[i]) {
			traces[i].Fate = RowBack
		}
	}
	return traces, nil
}

// isBack reports whether a row that the selected transactions deleted needs no undo, because others have inserted it
// again. It must exist under its key, by a return that is proven and that no selected transaction made. A return equals
// the version that was deleted, so that must also be the version which the undo would restore, and no column may have
// been lost with it.
func (r *Trace) isBack(c *rowchange.Change) bool {
	hasLaterEvents := len(r.Events) != len(c.Steps)
	if !r.KeepsKey(c.Table) || !hasLaterEvents || r.MayContinueAsInsert || r.returnUnproven {
		return false
	}
	first := c.Steps[0].From
	onlyDeleted := first.Table == c.Last.Table && first.TID == c.Last.TID && first.At == c.Last.At
	lostColumn := slices.ContainsFunc(c.Table.Columns, func(column rowchange.Column) bool { return column.Dropped })
	return onlyDeleted && !lostColumn
}

// findWiderUndos notes, once, which undos also name transactions that are not selected.
func (t *Tracer) findWiderUndos() {
	if t.namesUnselected != nil {
		return
	}
	t.namesUnselected = map[*undomark.Mark]bool{}
	for _, m := range t.Undos.All {
		t.namesUnselected[m] = slices.ContainsFunc(m.Undoes, func(xid pg.TransactionID) bool { return !t.selects(xid) })
	}
}

// locate returns the version at a place, without reading it.
func (t *Tracer) locate(ctx context.Context, p rowchange.Place) (*version, error) {
	epochs, err := t.timeline(ctx, p.Table, p.At)
	if err != nil {
		return nil, err
	}
	e := epochs.at(p.At)
	if e == nil {
		return nil, pageapi.Errorf(pageapi.Internal, "table %s does not exist at %s", p.Table, p.At)
	}
	return &version{epoch: e, Tuple: p.Tuple, TID: p.TID, at: p.At}, nil
}

// hashSteps sets the hashes by which rowlife tells whether an undo restored a value: OldHashes in each event that an undo
// names, and NewHashes in each event of an undo. It collects the versions first, to read them in batches.
func (t *Tracer) hashSteps(ctx context.Context, changes []rowchange.Change, traces []Trace) (err error) {
	var places []rowchange.Place
	var results []*[]uint64
	for i := range changes {
		for j, s := range changes[i].Steps {
			if len(s.UndoneBy) > 0 && s.Kind != rowchange.Insert {
				places = append(places, s.From)
				results = append(results, &traces[i].Events[j].OldHashes)
			}
			if s.IsUndo() {
				places = append(places, s.To)
				results = append(results, &traces[i].Events[j].NewHashes)
			}
		}
	}
	versions := make([]*version, len(places))
	for i, p := range places {
		if versions[i], err = t.locate(ctx, p); err != nil {
			return err
		}
	}
	if err := load(ctx, versions); err != nil {
		return err
	}
	for i, v := range versions {
		if *results[i], err = v.hashes(ctx); err != nil {
			return err
		}
	}
	return nil
}
