package survey

import (
	"cmp"
	"slices"

	"everpage/wal/pg"
)

// This file defines what is known about the nodes that hold a lineage, and answers questions about them.

// Positions says how far one node has a lineage.
type Positions struct {
	Spooled  pg.LSN // end of the complete, synced records in its spool; 0 if that is empty or closed
	Readable pg.LSN // end of the records in its page store
	Stored   pg.LSN // end of those that the page store has made durable
}

// End returns the end of the WAL that the node has in any form.
func (p Positions) End() pg.LSN { return max(p.Spooled, p.Readable) }

// Durable returns the end of what the node is sure to have after a crash.
func (p Positions) Durable() pg.LSN { return max(p.Spooled, p.Stored) }

// Next returns the position from which the node needs WAL. A spool has no holes, so it continues at its own end even if
// the page store is further.
func (p Positions) Next() pg.LSN { return cmp.Or(p.Spooled, p.Readable) }

// State is what a node has said about a lineage.
type State int

const (
	Silent   State = iota // it has not answered or was not asked, and may have any WAL
	Absent                // it does not have the lineage
	Unopened              // its spool is closed, and has records beyond its positions; reported only for main
	Starting              // it has no WAL to send, but is connecting, and may be about to open its spool
	Running               // its positions tell all
)

// Holder is a host of the source, as a holder of one lineage.
type Holder struct {
	ID, Name, Address string
	Alive             bool // according to gossip, which only decides the order of attempts

	State State
	Positions
	Archived   pg.LSN // end of the archive, if the node leads and knows of no gap in it
	Fed        bool   // it takes its WAL from another node
	InGap      bool   // the primary has removed the WAL that it needs next
	MayRestore bool   // it has a restore command, which has not found that WAL missing

	Attempt Attempt // to fetch from it, in the current search
}

// HasLineage reports whether the node is known to have the lineage.
func (h Holder) HasLineage() bool { return h.State != Silent && h.State != Absent }

// Certain reports whether the node is known to have none of main's WAL beyond End.
func (h Holder) Certain() bool { return h.State != Silent && h.State != Unopened }

// Holders is a list of nodes. It includes the silent ones, so that no caller can overlook them.
type Holders []Holder

// Where returns the nodes that satisfy a condition.
func (hs Holders) Where(is func(Holder) bool) Holders {
	return slices.DeleteFunc(slices.Clone(hs), func(h Holder) bool { return !is(h) })
}

// In returns the nodes that are in a state.
func (hs Holders) In(state State) Holders {
	return hs.Where(func(h Holder) bool { return h.State == state })
}

// Uncertain returns the nodes that may have commits beyond their End.
//
// None is exempt, whatever synchronous_standby_names was. A transaction can turn synchronous_commit down, and the setting
// may have changed while only that node could reach the primary.
func (hs Holders) Uncertain() Holders {
	return hs.Where(func(h Holder) bool { return !h.Certain() })
}

// Names returns the names of the nodes.
func (hs Holders) Names() (names []string) {
	for _, h := range hs {
		names = append(names, h.Name)
	}
	return names
}

// Newest returns the first node with the highest End, or the zero Holder if none has reported any WAL.
func (hs Holders) Newest() (newest Holder) {
	for _, h := range hs {
		if h.End() > newest.End() {
			newest = h
		}
	}
	return newest
}

// Obtainable returns the end of the WAL that the nodes can send now.
func (hs Holders) Obtainable() (end pg.LSN) {
	for _, h := range hs {
		end = max(end, h.Spooled)
	}
	return end
}

// DurableUpTo returns the nodes that are sure to keep the lineage up to an LSN.
func (hs Holders) DurableUpTo(lsn pg.LSN) Holders {
	return hs.Where(func(h Holder) bool { return h.HasLineage() && h.Durable() >= lsn })
}

// ReadableUpTo returns the nodes that have ingested the lineage up to an LSN.
func (hs Holders) ReadableUpTo(lsn pg.LSN) Holders {
	return hs.Where(func(h Holder) bool { return h.HasLineage() && h.Readable >= lsn })
}

// AnyInGap reports whether a node needs WAL at a position in [from, to) that the primary has removed.
func (hs Holders) AnyInGap(from, to pg.LSN) bool {
	return slices.ContainsFunc(hs, func(h Holder) bool { return h.InGap && from <= h.Next() && h.Next() < to })
}

// CopyOrder returns the nodes in the order in which to copy the lineage from them: the highest Readable first.
func (hs Holders) CopyOrder() Holders {
	order := hs.aliveFirst()
	slices.SortStableFunc(order, func(x, y Holder) int { return cmp.Compare(y.Readable, x.Readable) })
	return order
}

func (hs Holders) aliveFirst() Holders {
	alive := hs.Where(func(h Holder) bool { return h.Alive })
	down := hs.Where(func(h Holder) bool { return !h.Alive })
	return append(alive, down...)
}
