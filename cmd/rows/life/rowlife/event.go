package rowlife

import (
	"slices"

	"everpage/cmd/rows/life/undomark"
	"everpage/wal/pg"
)

// This file defines the events of which a life consists. An undo leaves a mark in the WAL that names the transactions
// which it reverts. An event's Label has its own mark if it is an undo (Undo), and the later marks that name it
// (UndoneBy). An undo is standing unless it has itself been undone as a whole.

// Kind says what happened to a row.
type Kind string

// The values of Kind.
const (
	Insert Kind = "insert"
	Update Kind = "update"
	Delete Kind = "delete"
)

// Event is the net effect on one row of consecutive transactions that are all selected or all not, and have one Label.
type Event struct {
	undomark.Label
	Kind     Kind
	XID      pg.TransactionID // of the last transaction
	At       pg.LSN           // the start of the first commit record
	Selected bool             // its transactions are to be undone
	Changed  []int            // the indexes of the columns whose values it changed
	// HasNoOpUpdate says that an update of another transaction changed no value, not even in a column that was added later.
	HasNoOpUpdate bool
	// ChangedPerUpdate has the distinct sets of columns that single updates of other transactions changed. It omits the
	// updates that also changed a column which was added later.
	ChangedPerUpdate [][]int
	// IdentityUnknown says that the link is unknown: a deleted row may live on, and any other may be another row from
	// here on.
	IdentityUnknown bool

	// Old and New are the row as text, by column. They are known up to the last selected event.
	Old, New [][]byte
	// OldHashes is set if an undo names the event, and NewHashes if it is an undo. Both have a hash for each column.
	OldHashes, NewHashes []uint64
}

// Absorb combines the event with the next one if both are updates of other transactions and have the same label. A row
// that is often written thus takes little memory.
func (e *Event) Absorb(next Event) bool {
	updatesOfOthers := e.Kind == Update && next.Kind == Update && !e.Selected && !next.Selected
	if !updatesOfOthers || e.IdentityUnknown != next.IdentityUnknown || !e.Label.Equal(next.Label) {
		return false
	}
	e.XID = next.XID
	e.New = next.New
	e.NewHashes = next.NewHashes
	e.HasNoOpUpdate = e.HasNoOpUpdate || next.HasNoOpUpdate
	for _, changed := range next.ChangedPerUpdate {
		if !slices.ContainsFunc(e.ChangedPerUpdate, func(known []int) bool { return slices.Equal(known, changed) }) {
			e.ChangedPerUpdate = append(e.ChangedPerUpdate, changed)
		}
	}
	for _, column := range next.Changed {
		if !slices.Contains(e.Changed, column) {
			e.Changed = append(e.Changed, column)
		}
	}
	return true
}

// isUnselectedUndo reports whether the event can cancel others. A selected undo is reverted like any other write.
func (e *Event) isUnselectedUndo() bool { return e.IsUndo() && !e.Selected }

// followsLastSelected relies on the fact that only the events up to the last selected one have values. It is for events
// that changed columns.
func (e *Event) followsLastSelected() bool { return e.New == nil }

func (e *Event) namedBy(undo *undomark.Mark) bool { return slices.Contains(e.UndoneBy, undo) }

// isUndoneIn reports whether a standing undo has taken back an update that changed no value. The row cannot show that,
// so it is enough that the undo names the update, and either left nothing out or wrote the row.
func (e *Event) isUndoneIn(life []Event) bool {
	return slices.ContainsFunc(e.UndoneBy, func(undo *undomark.Mark) bool {
		wroteRow := slices.ContainsFunc(life, func(other Event) bool { return other.Undo == undo })
		return undo.Standing && (undo.Whole || wroteRow)
	})
}
