package plan

import (
	"hash/maphash"

	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/spoolfile"
	"everpage/cmd/rows/trace/rowtrace"
	"everpage/wal/pg"
)

// Applications also update a row by deleting it and inserting a replacement with its key. If another transaction has
// deleted the replacement, it may have meant the old row just as well, so the old row is in conflict. The two have separate
// lives, which are planned in any order. So the spooler notes the keys, and the reader of the batch applies them.

// lostReplacement is a row that the transactions inserted, and that is gone already.
type lostReplacement struct {
	inserted int64 // when, as Plan.Offset returns it
	deleter  pg.TransactionID
}

var keySeed = maphash.MakeSeed()

// hashKey hashes the key of a row, given its value in each column of the batch. A collision only adds a conflict.
func (b *Batch) hashKey(value func(column int) []byte) uint64 {
	var key [][]byte
	for _, i := range b.Table.Key {
		key = append(key, value(i))
	}
	return maphash.Bytes(keySeed, spoolfile.AppendRecord(nil, key))
}

// noteLostReplacement takes a row that is gone already. Of several with one key, the latest counts.
func (s *spooler) noteLostReplacement(r *resolved) {
	b := s.current
	if len(b.Table.Key) == 0 {
		return
	}
	key := b.hashKey(func(i int) []byte { return elementOrZero(r.New, columnOf(b.Table, i).indexIn(r.change.Table)) })
	if inserted := s.Offset(r.ValidUntil); inserted >= b.lostReplacements[key].inserted {
		b.lostReplacements[key] = lostReplacement{inserted, r.Writer}
	}
}

// applyLostReplacements makes a conflict of a row that would return under the key of a later, lost replacement.
// A row that others have inserted again is not absent, and need not return.
func (b *Batch) applyLostReplacements(row *Row) {
	// RowNotRestored is a deleted row that was not found among the inserts of an earlier undo.
	absent := row.Fate == rowtrace.RowDeleted || row.Fate == rowtrace.RowNotRestored
	if len(b.lostReplacements) == 0 || row.Action != Insert || row.State != rowlife.Pending || !absent {
		return
	}
	// For a deleted row, ValidUntil is the offset of its deletion.
	if lost, ok := b.lostReplacements[b.hashKey(row.Old)]; ok && lost.inserted >= row.ValidUntil {
		row.State = rowlife.ReplacementGone
		row.Writer = lost.deleter
	}
}
