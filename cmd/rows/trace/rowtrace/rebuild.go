package rowtrace

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file takes rows from one epoch to the next. The commit between them has a rowlife.Passage, which says whether the
// new file has copies of the old rows, as after CLUSTER, or none, as after TRUNCATE, or whether that is unknown. A trace
// continues in the copy of its row. Without one it ends: as deleted, or as lost if the passage is doubtful.
//
// The passages are Copied, Removed, and two doubtful ones: Opaque, if rows may have been copied by unknown means, so
// that only equal rows are linked, and Renumbered, if rows may have got each other's keys.

// ending returns the commit that ends the epoch. Files also move without one, with their database.
func (e *epoch) ending() mvcc.Commit {
	return cmp.Or(e.Ended, mvcc.Commit{Start: e.Until, End: e.Until + 1})
}

// examineRebuild returns the evidence of what became of the rows at the end of the epoch.
//
// If the relation itself ends there, and no table can have its rows today, they were Removed. If one can, but no epoch
// adjoins, the passage is Opaque. In all other cases, pageread examines the commit that led from the one file to the
// other.
func (e *epoch) examineRebuild(ctx context.Context) (_ *pageread.Rebuild, err error) {
	if e.rebuild != nil {
		return e.rebuild, nil
	}
	if e.next == nil || e.next.relation.Oid != e.relation.Oid {
		outlived, err := e.mayBeOutlived(ctx)
		switch {
		case err != nil:
			return nil, err
		case !outlived:
			e.rebuild = &pageread.Rebuild{Passage: rowlife.Removed}
			return e.rebuild, nil
		case e.next == nil:
			e.rebuild = &pageread.Rebuild{Passage: rowlife.Opaque}
			return e.rebuild, nil
		}
	}
	if err := errors.Join(e.describe(ctx), e.next.describe(ctx)); err != nil {
		return nil, err
	}
	t := e.tracer
	change := pageread.FileChange{Branch: t.Until.Branch, Commit: e.ending(), Old: e.relation, New: e.next.relation, TrustKeys: t.TrustKeys}
	// That a rewrite kept one column says nothing about the keys in its successor.
	replaced := func(i int) bool { return e.attributes[i].Number != e.next.attributes[i].Number }
	if e.sharesKey(e.next) && (t.TrustKeys || !slices.ContainsFunc(e.table.Key, replaced)) {
		for _, i := range e.table.Key {
			change.Key = append(change.Key, int16(e.attributes[i].Number))
		}
	}
	e.rebuild, err = change.Examine(ctx, t.Pages)
	return e.rebuild, err
}

// mayBeOutlived reports whether the rows of a relation that was dropped or became unreadable may be in a table at Until.
//
// They may if the relation or a table with its name exists there, unless that is known to have no pages. The rows of a
// partition may also be in a successor of its partitioned table.
func (e *epoch) mayBeOutlived(ctx context.Context) (bool, error) {
	t := e.tracer
	final, err := t.catalog(ctx, e.table.DatabaseOID, t.Until.LSN)
	if err != nil {
		return false, err
	}
	if e.relation.File.DB != e.table.DatabaseOID { // they went with their database
		return false, nil
	}
	r := cmp.Or(final.Relations[e.relation.Oid], namesake(final, e.table))
	if r == nil {
		root := namesake(final, e.table.Top())
		return root != nil && root.Oid != e.table.Top().OID, nil
	}
	if !hasReadableFile(r) {
		return true, nil
	}
	size, err := t.lineage().Blocks(ctx, pg.RelFork{RelFileLocator: r.File}, t.Until.LSN)
	return size > 0, err
}

// leave continues traces in their copies, or ends them. A renumbering also concerns the rows that are deleted already,
// because their keys now mean other rows. If a selected transaction renumbered them, they may live on
// among the rows that it seems to have inserted.
func (e *epoch) leave(ctx context.Context, traces []*Trace) error {
	rebuild, err := e.examineRebuild(ctx)
	if err != nil {
		return err
	}
	commit := e.ending()
	renumbered := rebuild.Passage == rowlife.Renumbered && !e.tracer.isUndo(commit) // an undo restores old keys
	var present []*Trace
	for _, r := range traces {
		switch {
		case r.exists():
			present = append(present, r)
		case renumbered && e.tracer.selects(commit.XID):
			r.MayContinueAsInsert = true
		case renumbered && r.Fate == RowDeleted:
			r.Fate = RowRenumbered
			r.Events = append(r.Events, rowlife.Event{Kind: rowlife.Update, XID: commit.XID, At: commit.Start, IdentityUnknown: true})
		}
	}
	mayHaveCopies := rebuild.Passage == rowlife.Copied || rebuild.Passage == rowlife.Opaque
	if len(present) > 0 && e.next != nil && mayHaveCopies {
		if err := e.findCopies(ctx, present); err != nil {
			return err
		}
	}
	for _, r := range present {
		if r.At > e.Until { // it has moved to its copy
			continue
		}
		if err := r.recordRemoval(ctx, commit, rebuild.Passage); err != nil {
			return err
		}
	}
	return nil
}

// findCopies moves the traces that have a copy into the next epoch. It indexes the new file, takes for each trace a tuple
// with its identity, preferably one that also has its xmin, and compares the two. A copy that differs counts as an update,
// and so does one that the same transaction updated.
func (e *epoch) findCopies(ctx context.Context, traces []*Trace) error {
	next, key := e.next, e.identifyingColumns(e.next)
	m, err := e.tracer.moment(ctx, next.After)
	if err != nil {
		return err
	}
	identities, wanted := make([]uint64, len(traces)), map[uint64]bool{}
	for i, r := range traces {
		if identities[i], err = r.last.identityWithoutDetoasting(ctx, key); err != nil {
			return err
		}
		wanted[identities[i]] = true
	}
	next.copies, err = next.copies.cover(wanted, func(x *arrivalIndex) error {
		return m.EachVisible(ctx, next.relation.File, func(tid heap.TID, t heap.Tuple) error {
			identity, err := version{next, t, tid, m.LSN}.identityWithoutDetoasting(ctx, key)
			if x.wants(identity) {
				x.list = append(x.list, arrival{identity, uint64(t.Xmin()), tid})
			}
			return err
		})
	})
	if err != nil {
		return err
	}
	var paired []*Trace
	var tids []heap.TID
	for i, r := range traces {
		candidates := next.copies.from(identities[i], uint64(r.Xmin))
		if len(candidates) == 0 || candidates[0].order != uint64(r.Xmin) {
			candidates = next.copies.all(identities[i])
		}
		if a, ok := next.copies.take(candidates, e.sharesKey(next)); ok {
			paired = append(paired, r)
			tids = append(tids, a.tid)
		}
	}
	wholeOld, wholeNext := e.withAllColumns()
	return next.readTuples(ctx, m, tids, func(i int, found version) error {
		// To gives the passage of one tuple, since the commit may have inserted new rows beside the copies.
		r, passage := paired[i], e.rebuild.To(found.TID)
		written, err := version{wholeOld, r.last.Tuple, r.TID, r.last.at}.differences(ctx, version{wholeNext, found.Tuple, found.TID, found.at})
		if err != nil {
			return err
		}
		equal := len(written) == 0
		if equal && passage == rowlife.Opaque && e.sharesKey(next) { // without a key, the undo compares whole rows itself
			if equal, err = r.last.equals(ctx, found, firstAttribute); err != nil {
				return err
			}
		}
		if passage == rowlife.Removed || !rowlife.Decide(passage, equal).Continues() { // returns are searched for later
			return nil
		}
		columns, err := r.move(ctx, r.last, found)
		if err != nil {
			return err
		}
		// Reloaded says that the table was dropped and created again, so even equal rows were written anew.
		unchanged := len(columns)+len(written) == 0
		if unchanged && !e.rebuild.Reloaded && !e.rebuild.Updated.Has(found.TID) {
			return nil
		}
		event := rowlife.Event{Kind: rowlife.Update, Changed: columns, HasNoOpUpdate: unchanged, ChangedPerUpdate: [][]int{columns}}
		return r.record(ctx, e.ending(), event, r.last, found)
	})
}

// withAllColumns returns the epoch and the next as those of a table with all columns that the relation has at the end.
//
// Versions that are compared through these also differ in columns that were added after the trace began.
func (e *epoch) withAllColumns() (old, next *epoch) {
	table := &rowchange.Table{DatabaseOID: e.table.DatabaseOID, OID: e.relation.Oid}
	for _, a := range e.definition.Attributes {
		table.Columns = append(table.Columns, rowchange.Column{Number: a.Number, Name: a.Name})
	}
	old, next = new(*e), new(*e.next)
	for _, view := range []*epoch{old, next} {
		view.table = table
		view.bindColumns()
	}
	return old, next
}
