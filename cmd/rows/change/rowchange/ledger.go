package rowchange

import (
	"slices"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
)

// This file turns the tuples that one transaction wrote and removed into net counts of inserted, updated and deleted
// rows, for Source.Transactions. It keeps only their digests, which are hashes of their stored values. A row that was
// updated twice counts once, and one that was written with the same values not at all.

// interim is a version that one transaction both wrote and replaced or deleted.
type interim struct {
	next              pageread.TupleID
	inserted, deleted bool // it is the first version of its row; it is the last one
}

// ledger collects the tuples that one transaction removed from a table and added to it.
type ledger struct {
	removed, added []posting
	interim        map[pageread.TupleID]interim
	files          [2]contents // of the old and the new file, if the transaction created, dropped or replaced one
}

// posting is a tuple in a ledger.
//
// A digest has two hashes: values, to which a value in the TOAST table contributes only its size, and pointers, of the
// TOAST pointers. key is noKey if the tuple is not to be paired by key.
type posting struct {
	digest
	key     uint64 // its keyDigest, unless an update wrote or replaced it
	updated bool   // an UPDATE wrote or replaced it
}

func writtenByUpdate(t heap.Tuple) bool { return t.Infomask()&pageread.HeapUpdated != 0 }

func newPosting(l layout, t heap.Tuple, updated bool) posting {
	p := posting{digest: l.digest(t), updated: updated}
	if !updated {
		p.key = l.keyDigest(t)
	}
	return p
}

// contents summarizes all rows of a file, whatever their order.
type contents struct {
	rows int64
	sum  digest
}

func (c *contents) add(d digest) {
	c.rows, c.sum = c.rows+1, digest{c.sum.values + d.values, c.sum.pointers + d.pointers}
}

func (l *ledger) add(layout layout, t heap.Tuple) {
	l.added = append(l.added, newPosting(layout, t, writtenByUpdate(t)))
}

func (l *ledger) remove(layout layout, t heap.Tuple, updated bool) {
	l.removed = append(l.removed, newPosting(layout, t, updated))
}

// addInterim enters an interim version.
func (l *ledger) addInterim(v *mvcc.Version) {
	if l.interim == nil {
		l.interim = map[pageread.TupleID]interim{}
	}
	l.interim[pageread.TupleID{TID: v.TID, Xmin: v.Xmin()}] = interim{
		next:     pageread.TupleID{TID: v.Ctid(), Xmin: v.Updater},
		inserted: !writtenByUpdate(v.Tuple.Tuple),
		deleted:  !pageread.HasSuccessor(v.TID, v.Tuple.Tuple),
	}
}

// updatedThenDeleted counts the chains of versions that begin at an older row and end in a deletion.
//
// Those are all chains that end in a deleted interim version, less those that also begin with an inserted one.
func (l *ledger) updatedThenDeleted() (n int64) {
	for _, v := range l.interim {
		if v.deleted {
			n++
		}
		for ok := v.inserted; ok; v, ok = l.interim[v.next] {
			if v.deleted {
				n--
				break
			}
		}
	}
	return n
}

// count returns the net numbers of rows. ok is false if only the rows' text can tell.
//
// If the transaction changed the table's file and the contents differ, the answer is known only if one side is empty.
// Otherwise the removed and the added tuples are merged in the order of their digests:
//
//   - Tuples with equal digests cancel.
//   - Tuples that differ only in their TOAST pointers may or may not be equal, so ok is false.
//   - A removed tuple that has a successor is an update, unless its chain ends in a deletion.
//   - A deletion and an insertion of one key are an update too.
//
// The tuples that remain are insertions and deletions.
func (l *ledger) count(table *Table) (_ Count, ok bool) {
	if was, is := l.files[earlier], l.files[later]; was != is {
		return Count{Table: table, Inserted: is.rows, Deleted: was.rows}, was.rows == 0 || is.rows == 0
	}
	for _, list := range [][]posting{l.removed, l.added} {
		slices.SortFunc(list, func(a, b posting) int { return a.compare(b.digest) })
	}
	var removed, updated int64
	deletedKeys := map[uint64]bool{}
	added, rest := int64(len(l.added)), l.added
	for _, r := range l.removed {
		for len(rest) > 0 && rest[0].values < r.values {
			rest = rest[1:]
		}
		switch {
		case len(rest) > 0 && rest[0].digest == r.digest:
			rest[0].key = noKey // so that it is not paired again by its key
			added, rest = added-1, rest[1:]
		case len(rest) > 0 && rest[0].values == r.values:
			return Count{}, false
		case r.updated:
			removed, updated = removed+1, updated+1
		default:
			removed, deletedKeys[r.key] = removed+1, r.key != noKey
		}
	}
	updated = max(0, updated-l.updatedThenDeleted())
	for _, a := range l.added {
		if deletedKeys[a.key] {
			updated, deletedKeys[a.key] = updated+1, false
		}
	}
	updated = min(updated, added)
	return Count{Table: table, Inserted: added - updated, Updated: updated, Deleted: removed - updated}, true
}
