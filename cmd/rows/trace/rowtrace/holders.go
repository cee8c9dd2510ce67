package rowtrace

import (
	"context"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/read/pageread"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

// This file tells a rescue whether the rows of one position, Tracer.From, still hold their keys at the end of the
// history. A holder is a version that had a key. It has FinalLife if its row holds the key at the end. A leaf is a table or
// partition that stores rows.
//
// It is the search of Tenures for a single position. Each key has one holder there, so the holders need not be collected
// and grouped, and are traced in batches as they are read.

// Outcome says whether a row still holds the key that it had.
type Outcome int

// The values of Outcome.
const (
	KeyKept      Outcome = iota // it does, and it has never left its table, or only undos have brought it back
	KeyRegained                 // it does: it was removed, and has returned with equal values
	KeyVacated                  // it was deleted or detached, and is not known to have returned
	KeyChanged                  // it has another key, or may have: it moved to another partition, or keys were reassigned
	TableDropped                // it went with its table or partition, and may have been copied to a successor
)

// Holder is a row of a table at Tracer.From, with what has become of it.
type Holder struct {
	Leaf    pg.Oid // the table or partition that stored it
	TID     heap.TID
	Outcome Outcome
	Latest  pg.TransactionID // the xmin of its last version if it holds its key, and otherwise 0
	Changed []int            // the columns that were updated; empty for KeyVacated
}

// Holders calls fn for the rows of a table and its partitions that have been written or removed since From. All others
// keep their keys. The table is described as of From. Unless only is nil, it has the rows of interest, by their leaves.
func (t *Tracer) Holders(ctx context.Context, table *rowchange.Table, only map[pg.Oid]pageread.TIDSet, fn func(Holder)) error {
	search := KeySearch{Parent: table, At: t.From, Last: t.From}
	s := &keySearch{KeySearch: search, Tracer: t, finalHolders: map[uint64]tupleAt{}}
	if err := s.findLeaves(ctx); err != nil {
		return err
	}
	if err := s.readTimelines(ctx); err != nil {
		return err
	}
	if err := s.readCurrent(ctx); err != nil {
		return err
	}
	for i, leaf := range s.leaves {
		e := s.timelines[i].at(t.From)
		// A leaf has no epoch here if it did not exist or nothing has happened in it.
		if e == nil || leaf.attachedLater {
			continue
		}
		wanted := func(tid heap.TID) bool { return only == nil || only[leaf.OID].Has(tid) }
		if err := s.streamHolders(ctx, e, wanted, fn); err != nil {
			return err
		}
	}
	return nil
}

// streamHolders is Holders for one leaf, given its first epoch. The callback of scan cannot return an error, so a batch
// that fails cancels the context instead.
func (s *keySearch) streamHolders(ctx context.Context, e *epoch, wanted func(heap.TID) bool, fn func(Holder)) error {
	const batchRows = 1 << 16
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var batch []holder
	// scan skips unchanged blocks, unless the leaf has left its table: DETACH removes all keys without a write.
	err := s.scan(ctx, e, s.From, s.detached[e.table], func(h holder) {
		untouched := s.finalHolders[h.key] == h.tupleAt
		if untouched || !wanted(h.TID) {
			return
		}
		batch = append(batch, h)
		if len(batch) < batchRows {
			return
		}
		if err := s.reportHolders(ctx, batch, fn); err != nil {
			fail(err)
		}
		batch = batch[:0]
	})
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	if err != nil {
		return err
	}
	return s.reportHolders(ctx, batch, fn)
}

// reportHolders traces a batch of holders, and calls fn with the outcome of each.
func (s *keySearch) reportHolders(ctx context.Context, holders []holder, fn func(Holder)) error {
	final, err := s.catalog(ctx, s.Parent.DatabaseOID, s.Until.LSN)
	if err != nil {
		return err
	}
	traces, err := s.assignLives(ctx, holders)
	if err != nil {
		return err
	}
	for i, h := range holders {
		r := &traces[i]
		found := Holder{Leaf: h.epoch.table.OID, TID: h.TID}
		found.Outcome = s.outcome(h, r, final.Relations[found.Leaf] == nil)
		if h.life == FinalLife {
			found.Latest = r.Xmin
		}
		if found.Outcome != KeyVacated {
			for _, e := range r.Events {
				found.Changed = append(found.Changed, e.Changed...)
			}
		}
		fn(found)
	}
	return nil
}

// outcome sums up the trace of a holder. A trace loses its row where that moves to another partition, or
// passes a rebuild that cannot be followed. An equal row that appears afterwards does not prove where the lost one
// went. KeepsKey says that the trace itself leads to the key's current holder. FinalLife is also given to a removed row
// that merely equals that holder.
func (s *keySearch) outcome(h holder, r *Trace, leafDropped bool) Outcome {
	detached := s.detached[h.epoch.table]
	removed := slices.ContainsFunc(r.Events, func(e rowlife.Event) bool { return e.Kind == rowlife.Delete })
	lost := slices.ContainsFunc(r.Events, func(e rowlife.Event) bool { return e.Kind == rowlife.Delete && e.IdentityUnknown })
	moved := r.Fate == RowLost && r.last.Tuple != nil && pageread.MovedAway(r.last.Tuple)
	reinserted := slices.ContainsFunc(r.Events, func(e rowlife.Event) bool { return e.Kind == rowlife.Insert && !e.IsUndo() })
	switch {
	case h.life == FinalLife && !detached && !reinserted && r.KeepsKey(h.epoch.table):
		return KeyKept
	case h.life == FinalLife && (removed || detached):
		return KeyRegained
	case h.life == FinalLife:
		return KeyKept
	case moved:
		return KeyChanged
	case detached, r.Fate == RowDeleted:
		return KeyVacated
	case r.Fate == RowRekeyed, r.Fate == RowRenumbered:
		return KeyChanged
	case lost && leafDropped:
		return TableDropped
	case lost:
		return KeyChanged
	}
	return KeyVacated // a row has returned under its key, but their values cannot be compared
}
