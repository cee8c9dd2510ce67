package rowhistory

import (
	"context"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
)

// This file warns where the key may have passed to another row. Package rowlife decides that.

// noteLink says so if a version is not known to belong to the row that had the key before it.
func (r *reader) noteLink(ctx context.Context, v *Version, before, after state) error {
	link, err := r.link(ctx, mvcc.Commit(v.Commit), before, after)
	switch {
	case link.Unknown():
		v.Note = "the table was rewritten, and another row may have taken the key"
	case link.Breaks():
		v.Note = "another row took the key"
	}
	return err
}

// link relates the tuples that had the key before and after a commit.
//
// The cases are, in order:
//
//   - No commit lies between them, so it is the same row.
//   - They are in different partitions. It is the same row if an UPDATE moved it.
//   - They are in one file. It is the same row if t_ctid leads from the old tuple to the new one, in any number of
//     steps.
//   - The table got a new file. pageread.FileChange examines whether the commit copied the rows with their keys.
//
// A row that was deleted and inserted instead counts as the same only if its values are equal. Chained is the link of
// one row, and Decide with Removed applies the rule for a deletion and an insertion.
func (r *reader) link(ctx context.Context, commit mvcc.Commit, before, after state) (rowlife.Link, error) {
	old, next := before.tuple, after.tuple
	equal := !changed(before, after)
	switch {
	case commit.End == 0:
		return rowlife.Chained(), nil
	case old.leaf.oid != next.leaf.oid && old.Ctid() != old.TID: // an update moved it
		return rowlife.Chained(), nil
	case old.leaf.oid != next.leaf.oid:
		return rowlife.Decide(rowlife.Removed, equal), nil
	case old.leaf.file == next.leaf.file && (old.TID == next.TID || old.Ctid() == next.TID):
		return rowlife.Chained(), nil
	}
	m, err := pageread.Open(ctx, r.pages, r.Branch, commit.End)
	if err != nil {
		return rowlife.Link{}, err
	}
	if old.leaf.file == next.leaf.file {
		last, err := m.LastVersion(ctx, old.leaf.file, old.Tuple)
		if err != nil || last.TID == next.TID {
			return rowlife.Chained(), err
		}
		return rowlife.Decide(rowlife.Removed, equal), nil
	}
	catalog, err := m.Catalog(ctx, r.database)
	if err != nil {
		return rowlife.Link{}, err
	}
	change := pageread.FileChange{Branch: r.Branch, Commit: commit, New: catalog.Relations[next.leaf.oid]}
	change.Old = &pgcatalog.Relation{Oid: old.leaf.oid, File: old.leaf.file}
	for _, position := range r.keyOf(before.period) {
		// source gives the column's index in the leaf, which is its attnum less one.
		change.Key = append(change.Key, int16(old.leaf.source[position]+1))
	}
	rebuild, err := change.Examine(ctx, r.pages)
	if err != nil {
		return rowlife.Link{}, err
	}
	return rowlife.Decide(rebuild.To(next.TID), equal), nil
}
