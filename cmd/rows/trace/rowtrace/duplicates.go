package rowtrace

import (
	"context"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file finds the deleted rows without a key for which other transactions have inserted equal ones. Nothing proves
// that such a row is the deleted one, so it is no part of that row's life. But an undo would duplicate it if it were.

// Duplicate is a row that was inserted with the values of a deleted one, and has not been deleted. It is zero if there is none.
type Duplicate struct {
	Inserter pg.TransactionID
	Changed  bool // it has got other values since, or may have
}

// Exists reports whether there is such a row.
func (d Duplicate) Exists() bool { return d.Inserter != 0 }

// Duplicates returns a Duplicate for each change, which must be a deletion by the selected transactions in a table without
// a key. No row is returned twice, even by another call. Use a tracer that has no other task.
//
// A search takes one equal insertion after the deletion, and follows that row. If the row was deleted, the search begins
// again, and takes the next insertion that no search has had.
func (t *Tracer) Duplicates(ctx context.Context, deletions []*rowchange.Change) ([]Duplicate, error) {
	t.searchesDuplicates = true
	duplicates := make([]Duplicate, len(deletions))
	pending := map[*rowchange.Table][]int{}
	for i, c := range deletions {
		table := restoredVersion(c).Table
		pending[table] = append(pending[table], i)
	}
	for table, indexes := range pending {
		for len(indexes) > 0 {
			traces := make([]*Trace, len(indexes))
			for j, i := range indexes {
				var err error
				if traces[j], err = t.beginAbsent(ctx, deletions[i]); err != nil {
					return nil, err
				}
			}
			if err := t.Follow(ctx, table, traces); err != nil {
				return nil, err
			}
			var again []int
			for j, i := range indexes {
				inserter := traces[j].lastInserter()
				switch fate := traces[j].Fate; {
				case inserter == 0:
				case fate == RowDeleted || fate == RowRenumbered:
					again = append(again, i)
				default:
					duplicates[i] = Duplicate{Inserter: inserter, Changed: fate != RowExists}
				}
			}
			indexes = again
		}
	}
	return duplicates, nil
}

// restoredVersion returns the version of a deleted row that preceded the selected changes.
func restoredVersion(c *rowchange.Change) rowchange.Place {
	if first := c.Steps[0]; first.Kind != rowchange.Insert {
		return first.From
	}
	return c.Last
}

// beginAbsent returns the trace of a deleted row that continues in an insertion of the values which an undo would restore.
func (t *Tracer) beginAbsent(ctx context.Context, c *rowchange.Change) (*Trace, error) {
	restored, err := t.locate(ctx, restoredVersion(c))
	if err != nil {
		return nil, err
	}
	deletion := rowlife.Event{Kind: rowlife.Delete, XID: c.XID, Selected: true}
	return &Trace{
		At:                    t.Selected.Of(c.XID).End,
		FollowKeylessReinsert: true,
		Fate:                  RowDeleted,
		Events:                []rowlife.Event{deletion},
		last:                  *restored,
	}, nil
}

// addChanged indexes a row that its own transaction has updated, under the identity with which it was inserted.
func (x *arrivalIndex) addChanged(ctx context.Context, commit mvcc.Commit, inserted, committed version, key []int) error {
	identity, err := inserted.identity(ctx, key)
	if err != nil || !x.wants(identity) {
		return err
	}
	later, err := committed.identity(ctx, key)
	if err != nil || later == identity {
		return err
	}
	a := arrival{identity, uint64(commit.End), committed.TID}
	x.list = append(x.list, a)
	x.changed[a] = true
	x.commits[commit.End] = commit
	return nil
}

// indexChangedInitial is addChanged for the commit that began the epoch. updated are the versions that it left of the
// rows which it both inserted and updated. Their first versions are still in the file at that commit.
func (e *epoch) indexChangedInitial(ctx context.Context, x *arrivalIndex, key []int, updated pageread.TIDSet) error {
	if len(updated) == 0 {
		return nil
	}
	m, err := e.tracer.moment(ctx, e.After)
	if err != nil {
		return err
	}
	return mvcc.Scan(ctx, m.Past, e.relation.File, m.LSN, func(_, _ pg.BlockNumber, tuples []mvcc.Tuple) error {
		for _, first := range tuples {
			if writtenByUpdate(first.Tuple) {
				continue
			}
			last, err := m.LastVersion(ctx, e.relation.File, first)
			if err != nil {
				return err
			}
			if last.Tuple == nil || !updated.Has(last.TID) {
				continue
			}
			if err := x.addChanged(ctx, e.Began, e.version(first, m.LSN), e.version(last, m.LSN), key); err != nil {
				return err
			}
		}
		return nil
	})
}

// acceptChanged continues the trace in a row of addChanged. The equal hash of its first values is all the evidence, but a
// collision only adds a conflict.
func (s *search) acceptChanged(ctx context.Context, commit mvcc.Commit) error {
	if err := s.resume(ctx, commit); err != nil {
		return err
	}
	return s.record(ctx, commit, rowlife.Event{Kind: rowlife.Insert}, absentVersion, s.found)
}

// lastInserter returns the transaction of the trace's last insertion, or 0.
func (r *Trace) lastInserter() pg.TransactionID {
	for i := len(r.Events) - 1; i >= 0; i-- {
		if r.Events[i].Kind == rowlife.Insert {
			return r.Events[i].XID
		}
	}
	return 0
}
