package rowtrace

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
)

// This file decides which holders of a key are versions of one row. A holder is a version that had the key. Each is traced
// to the end of the history, and gets the number of its life: 0 if its row holds the key there. Two holders get the same
// number if their traces meet, at the version that was first deleted or at the last one.

// assignLives sets the lives of holders, and returns their traces. The holders of a key must be adjacent, oldest first. Each
// gets the first of these that applies:
//
//   - 0, if its row holds the key at the end, and its partition has not been detached.
//   - The life of an earlier holder whose trace reached the version with which this row was first deleted.
//   - The life of one whose trace reached this row's last version, if no link on the way there is in doubt.
//   - A new number.
func (s *keySearch) assignLives(ctx context.Context, holders []holder) ([]Trace, error) {
	traces := make([]Trace, len(holders))
	byTable := map[*rowchange.Table][]*Trace{}
	for i, h := range holders {
		// With FollowReinsert, a deleted row continues in any later insertion of its key with equal values.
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
		if keeps := r.KeepsKey(h.epoch.table) && !s.detached[h.epoch.table]; keeps || !known {
			life = 0
			if !keeps {
				life = i + 1
			}
		}
		h.life = life
		if r.Fate == RowDeleted {
			h.deletedBy = r.deletion().XID
		}
		// r.first is zero if the row was never deleted, and r.position() is its last version.
		if r.firstDeleted.epoch != nil {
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
// It compares each holder that was deleted or detached with the row that holds the key now, and gives it life 0 if they
// are equal. It does not if the current row may be a copy from an earlier epoch.
func (s *keySearch) acceptEqual(ctx context.Context, holders []holder, traces []Trace) error {
	var open []int
	var versions []*version
	for i := range holders {
		h := &holders[i]
		// s.finalHolders has the tuple that holds each key at the end, and s.detached the detached partitions. An epoch begins
		// without copies if the previous one ended as Removed, as by TRUNCATE.
		now, held := s.finalHolders[h.key]
		deleted := traces[i].Fate == RowDeleted || s.detached[h.epoch.table]
		if h.life == 0 || !held || !deleted || (now.epoch.previous != nil && now.epoch.previous.rebuild.Passage != rowlife.Removed) {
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
		if now.Infomask()&pageread.HeapUpdated == 0 && rowlife.Decide(rowlife.Removed, equal).Continues() {
			holders[i].life = 0
			holders[i].deletedBy = 0
		}
	}
	return nil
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
