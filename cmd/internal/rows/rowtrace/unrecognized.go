package rowtrace

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"everpage/cmd/internal/rows/pageread"
	"everpage/cmd/internal/rows/rowlife"
	"everpage/cmd/internal/rows/undomark"
	"everpage/pageapi/pgcatalog"
)

// This file accounts for the undos that may have restored a deleted row although its trace has found no return.

// reinsertion says how an undo may have inserted the rows that were deleted in an epoch.
type reinsertion byte

const (
	notReinserted reinsertion = iota // it inserted no row into the partition tree
	recognizable                     // with the stored values that are expected, into the same table or its successor
	disguised                        // converted to another definition, or into another partition
)

// doubtAbsence adds an event for each such undo to the life of a row that the selected transactions deleted. An undo that
// also names other transactions may have restored an earlier key. Otherwise one that left nothing out has restored the row.
func (t *Tracer) doubtAbsence(ctx context.Context, r *Trace) error {
	if r.Fate != RowDeleted {
		return nil
	}
	for _, undo := range r.undosOfDeletion() {
		if !undo.Standing {
			continue
		}
		origin := r.last.epoch
		how, known := origin.reinsertions[undo]
		if !known {
			var err error
			if how, err = origin.reinsertionBy(ctx, undo); err != nil {
				return err
			}
			origin.reinsertions[undo] = how
		}
		event := rowlife.Event{Kind: rowlife.Update, XID: undo.XID, At: undo.Start, Doubtful: true}
		switch {
		case how == notReinserted, how == recognizable && !t.wider[undo]:
			continue
		case undo.Whole && !t.wider[undo]:
			event.Kind = rowlife.Insert
			event.Undo = undo
		}
		r.Events = append(r.Events, event)
	}
	return nil
}

func (e *epoch) reinsertionBy(ctx context.Context, undo *undomark.Mark) (reinsertion, error) {
	t := e.tracer
	notes, err := t.readInsertions(ctx)
	if err != nil {
		return 0, err
	}
	former, err := t.catalog(ctx, e.table.DatabaseOID, max(e.After, t.Selected.First().Start))
	if err != nil {
		return 0, err
	}
	then, err := t.catalog(ctx, e.table.DatabaseOID, undo.End)
	if err != nil {
		return 0, err
	}
	names := map[[2]string]bool{}
	for _, leaf := range e.siblings(former) {
		names[[2]string{leaf.Schema, leaf.Name}] = true
	}
	target := t.timelines[e.table].at(undo.End)
	inserted := target != nil && target.After == undo.End // it may have rewritten the table afterwards
	for _, leaf := range e.siblings(then) {
		if !notes.unknown && !slices.Contains(notes.undos[undo.End], leaf.File) {
			continue
		}
		if target == nil || (leaf.Oid != target.relation.Oid && !names[[2]string{leaf.Schema, leaf.Name}]) {
			return disguised, nil
		}
		inserted = true
	}
	if !inserted {
		return notReinserted, nil
	}
	if err := errors.Join(e.describe(ctx), target.describe(ctx)); err != nil {
		return 0, err
	}
	if e.convertsIdentity(target) {
		return disguised, nil
	}
	return recognizable, nil
}

// siblings returns the leaves of the table's partition tree, or of its successor.
func (e *epoch) siblings(c pageread.Catalog) (leaves []*pgcatalog.Relation) {
	top := e.table.Top()
	root := cmp.Or(c.Relations[top.OID], namesake(c, top))
	for _, r := range c.Relations {
		if r.Kind == 'r' && c.Root(r) == root {
			leaves = append(leaves, r)
		}
	}
	return leaves
}

// convertsIdentity reports whether a row that is inserted in a later epoch may be stored differently in the columns that
// tell it from other rows.
func (e *epoch) convertsIdentity(later *epoch) bool {
	keyed := e.sharesKey(later)
	for i, c := range e.table.Columns {
		a, b := e.attributes[i], later.attributes[i]
		if b == nil || c.Added || (keyed && !slices.Contains(e.table.Key, i)) || (!keyed && c.Generated) {
			continue
		}
		replaced := later.relation.Oid == e.table.OID && b.Number != c.Number
		if replaced || c.Dropped || !e.comparable(later, i) || a.Modifier != b.Modifier {
			return true
		}
	}
	return false
}
