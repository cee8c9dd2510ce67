package rowchange

import (
	"cmp"
	"context"
	"slices"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
)

// This file has the helpers that decide whether an old and a new version with one key are the same row, and that turn a
// change into a step of that row's life. rows.go uses them for one transaction, and netlinks.go and netrows.go for a
// set. A rebuild is a commit that gave a table a new file. Its passage says whether the rows were copied, as by
// CLUSTER, were removed, as by TRUNCATE, or cannot be traced.

// examineRebuild reads the evidence of how a commit passed the rows of a table to a new file.
func (c *comparison) examineRebuild(ctx context.Context, commit mvcc.Commit, p relationPair, t *Table) (*pageread.Rebuild, error) {
	change := pageread.FileChange{Branch: c.after.At.Branch, Commit: commit, Old: p.old, New: p.new, Key: t.KeyNumbers(), TrustKeys: c.TrustKeys}
	return change.Examine(ctx, c.source.Pages)
}

// mayLiveOn reports whether a row that has no partner after a rebuild may still be among the new rows. Rows are paired by
// the text of their keys, which another type may print differently.
func mayLiveOn(r *pageread.Rebuild, t *Table) bool {
	// OldType is empty unless the type changed. A passage is Doubtful if the rows cannot be traced or their keys may
	// have changed.
	retyped := slices.ContainsFunc(t.Key, func(i int) bool { return t.Columns[i].OldType != "" })
	return r.Passage.Doubtful() || (r.Passage == rowlife.Copied && retyped)
}

// equalThroughout compares the columns that both versions have.
func equalThroughout(columns []Column, before, after [][]byte) bool {
	for i, c := range columns {
		if !c.Added && !c.Dropped && !sameValue(before[i], after[i]) {
			return false
		}
	}
	return true
}

// splitReplacedRow passes a change on. With Filter.Lives, an update that does not continue a row becomes a deletion and
// an insertion.
func (c *comparison) splitReplacedRow(change Change, fn func(Change) error) error {
	// A link Continues if both versions are known to be one row, even one that was deleted and inserted with equal
	// values.
	if !c.Lives || change.Kind != Update || change.Link.Continues() {
		return fn(change)
	}
	err := fn(Change{Table: change.Table, Kind: Delete, Old: change.Old, OldTID: change.OldTID, OldXmin: change.OldXmin, Link: change.Link})
	if err != nil {
		return err
	}
	return fn(Change{Table: change.Table, Kind: Insert, New: change.New, NewTID: change.NewTID, NewXmin: change.NewXmin})
}

// setStep sets Steps and Last of a change by the compared transaction, as NetChanges does for a set. There is one step,
// which for an update lists the columns whose values were lost.
func (c *comparison) setStep(change *Change) {
	commit := c.transaction.commit()
	s := Step{Event: rowlife.Event{
		Label: c.Undos.Label(commit), Kind: change.Kind, XID: commit.XID, At: commit.Start, Selected: true, Old: change.Old, New: change.New,
	}}
	if change.Kind != Insert {
		// Moved is the partition that the row left, or nil if it stayed.
		s.From = Place{Table: cmp.Or(change.Moved, change.Table), TID: change.OldTID, Xmin: change.OldXmin, At: commit.Start}
		change.Last = s.From
		change.Last.Tuple = change.deleted
	}
	if change.Kind != Delete {
		s.To = Place{Table: change.Table, TID: change.NewTID, Xmin: change.NewXmin, At: commit.End}
		change.Last = s.To
	}
	if change.Kind == Update {
		for i, column := range change.Table.Columns {
			if c.stepLosesValue(&s, i, column.Dropped) {
				s.Changed = append(s.Changed, i)
			}
		}
	}
	change.Steps = []Step{s}
}

// stepLosesValue reports whether a selected update replaced a value that an undo would restore. drops says that it
// dropped the column. A column that the selected transactions added has an old value only if another transaction stored
// one.
func (f Filter) stepLosesValue(s *Step, i int, drops bool) bool {
	if drops {
		// Even a NULL is lost if the row could get a default in its place.
		return f.losesValue(s.To.Table, i, s.Old[i])
	}
	return !sameValue(s.Old[i], s.New[i]) && (!s.To.Table.Columns[i].Added || s.Old[i] != nil)
}
