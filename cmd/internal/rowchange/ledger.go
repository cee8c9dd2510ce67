package rowchange

import (
	"slices"

	"everpage/wal/heap"
	"everpage/wal/pg"
)

// heapUpdated is the bit of t_infomask that marks a tuple that an update wrote (HEAP_UPDATED).
const heapUpdated = 0x2000

// identity names a tuple in a file. A TID alone does not, because items are reused.
type identity struct {
	tid  heap.TID
	xmin pg.TransactionID
}

// interim is a version that one transaction both wrote and replaced or deleted.
type interim struct {
	next              identity
	inserted, deleted bool
}

// ledger collects the tuples that one transaction removed from a table and added to it.
type ledger struct {
	removed, added []digest
	interim        map[identity]interim
}

func (l *ledger) add(d digest) { l.added = append(l.added, d) }

func (l *ledger) remove(d digest, updated bool) {
	if updated {
		d |= wasUpdated
	}
	l.removed = append(l.removed, d)
}

func (l *ledger) pass(v version) {
	if l.interim == nil {
		l.interim = map[identity]interim{}
	}
	l.interim[identity{v.tid, v.tuple.Xmin()}] = interim{
		next: identity{v.tuple.Ctid(), v.updater}, inserted: v.tuple.Infomask()&heapUpdated == 0, deleted: !hasSuccessor(v.tid, v.tuple),
	}
}

// updatedThenDeleted counts the chains of versions that begin at an older row and end in a deletion.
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

// count returns the net numbers of rows. Tuples with the same stored values cancel.
func (l *ledger) count(table *Table) Count {
	slices.Sort(l.removed)
	slices.Sort(l.added)
	var removed, updated int64
	added, rest := int64(len(l.added)), l.added
	for _, d := range l.removed {
		for len(rest) > 0 && rest[0] < d&^wasUpdated {
			rest = rest[1:]
		}
		if len(rest) > 0 && rest[0] == d&^wasUpdated {
			added, rest = added-1, rest[1:]
			continue
		}
		removed, updated = removed+1, updated+int64(d&wasUpdated)
	}
	updated = max(0, min(updated-l.updatedThenDeleted(), added))
	return Count{Table: table, Inserted: added - updated, Updated: updated, Deleted: removed - updated}
}
