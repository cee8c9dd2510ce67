package rowtrace

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
)

// This file decides which holders of a key are versions of one row. A holder is a version that had the key. Each is
// traced to the end of the history, and gets the number of its life: FinalLife if its row holds the key there. Two
// holders get the same number if their traces meet, at the version that was first deleted or at the last one.

// assignLives sets the lives of holders, and returns their traces. The holders of a key must be adjacent, oldest first.
// Each gets the first of these that applies:
//
//   - FinalLife, if its row holds the key at the end, and its partition has not been detached.
//   - The life of an earlier holder whose trace reached the version with which this row was first deleted.
//   - The life of one whose trace reached this row's last version, if no link on the way there is in doubt.
//   - A new number.
func (s *keySearch) assignLives(ctx context.Context, holders []holder) ([]Trace, error) {
	traces := make([]Trace, len(holders))
	byTable := map[*rowchange.Table][]*Trace{}
	for i, h := range holders {
		traces[i] = Trace{TID: h.TID, Xmin: h.Xmin, At: h.until, FollowReinsert: true}
		byTable[h.epoch.table] = append(byTable[h.epoch.table], &traces[i])
	}
	for table, list := range byTable {
		if err := s.Follow(ctx, table, list); err != nil {
			return nil, err
		}
	}
	lives := map[tupleAt]int{} // of the current key, by a version that each reached
	for i := range holders {
		h, r := &holders[i], &traces[i]
		if i > 0 && h.key != holders[i-1].key {
			clear(lives)
		}
		// The earliest trace of a row knows best which values an undo would return it with.
		life, known := lives[r.firstDeleted]
		certain := !rowlife.HasUnknownLink(r.Events, len(h.epoch.table.Columns))
		if !known && certain {
			life, known = lives[r.lastTuple()]
		}
		if r.KeepsKey(h.epoch.table) && !s.detached[h.epoch.table] {
			life = FinalLife
		} else if !known {
			life = i + 1
		}
		h.life = life
		if r.Fate == RowDeleted {
			h.deletedBy = r.deletion().XID
		}
		if r.wasEverDeleted() {
			lives[r.firstDeleted] = life
		}
		if certain {
			lives[r.lastTuple()] = life
		}
	}
	return traces, s.acceptEqual(ctx, holders, traces)
}

// acceptEqual recognizes the returns that no trace follows: into another partition, and with the values that the row had
// when it was referred to. The row that holds the key must never have been updated, or an undo might change it again.
//
// It compares each holder that was deleted or detached with the row that holds the key now, and gives it FinalLife if they
// are equal. It does not if the current row may be a copy from an earlier epoch.
func (s *keySearch) acceptEqual(ctx context.Context, holders []holder, traces []Trace) error {
	var open []int
	var versions []*version
	for i := range holders {
		h := &holders[i]
		now, held := s.finalHolders[h.key]
		deleted := traces[i].Fate == RowDeleted || s.detached[h.epoch.table]
		if h.life == FinalLife || !held || !deleted || now.epoch.mayBeginWithCopies() {
			continue
		}
		open = append(open, i)
		versions = append(versions, h.version(), &version{epoch: now.epoch, TID: now.TID, at: now.epoch.Until})
	}
	if err := load(ctx, versions); err != nil {
		return err
	}
	for n, i := range open {
		old, now := versions[2*n], versions[2*n+1]
		equal, err := hasValuesOf(ctx, *now, *old, traces[i].last)
		if err != nil {
			return err
		}
		if !writtenByUpdate(now.Tuple) && rowlife.Decide(rowlife.Removed, equal).Continues() {
			holders[i].life = FinalLife
			holders[i].deletedBy = 0
		}
	}
	return nil
}

// mayBeginWithCopies is false for a first epoch, and after TRUNCATE. The previous rebuild must have been examined.
func (e *epoch) mayBeginWithCopies() bool {
	return e.previous != nil && e.previous.rebuild.Passage != rowlife.Removed
}

// hasValuesOf compares a version with an old one of a row, and in newer columns with the last one, if that was read.
// differences skips the columns that are no longer stored alike. equalsReinserted also compares those, and dropped ones.
func hasValuesOf(ctx context.Context, v, old, last version) (bool, error) {
	columns, err := old.differences(ctx, v)
	if err != nil || len(columns) > 0 || slices.ContainsFunc(old.table.Key, func(i int) bool { return !old.comparable(v.epoch, i) }) {
		return false, err
	}
	equal, err := old.equalsReinserted(ctx, v)
	if err != nil || !equal || last.Tuple == nil {
		return equal, err
	}
	return last.equals(ctx, v, old.ColumnCount())
}
