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
	// Restates says that an update of another transaction changed no value, not even in a column that was added later.
	Restates bool
	// Updates has the distinct sets of columns that single updates of other transactions changed. It omits the updates that
	// also changed a column which was added later.
	Updates [][]int
	// Doubtful says that the link is unknown: a deleted row may live on, and any other may be another row from here on.
	Doubtful bool

	// Old and New are the row as text, by column. They are known up to the last selected event.
	Old, New [][]byte
	// Before and After are hashes of the values. An event that an undo names needs Before, and an undo needs After.
	Before, After []uint64
}

// Absorb combines the event with the next one if both are updates of other transactions and have the same label. A row
// that is often written thus takes little memory.
func (e *Event) Absorb(next Event) bool {
	if e.Kind != Update || next.Kind != Update || e.Selected || next.Selected || e.Doubtful != next.Doubtful || !e.Label.Equal(next.Label) {
		return false
	}
	e.XID = next.XID
	e.New = next.New
	e.After = next.After
	e.Restates = e.Restates || next.Restates
	for _, changed := range next.Updates {
		if !slices.ContainsFunc(e.Updates, func(known []int) bool { return slices.Equal(known, changed) }) {
			e.Updates = append(e.Updates, changed)
		}
	}
	for _, column := range next.Changed {
		if !slices.Contains(e.Changed, column) {
			e.Changed = append(e.Changed, column)
		}
	}
	return true
}

func (e *Event) namedBy(undo *undomark.Mark) bool { return slices.Contains(e.UndoneBy, undo) }

// withdrawnIn reports whether a standing undo has taken back an update that changed no value. The row cannot show that,
// so it is enough that the undo names the update, and either left nothing out or wrote the row.
func (e *Event) withdrawnIn(life []Event) bool {
	return slices.ContainsFunc(e.UndoneBy, func(undo *undomark.Mark) bool {
		wroteRow := slices.ContainsFunc(life, func(other Event) bool { return other.Undo == undo })
		return undo.Standing && (undo.Whole || wroteRow)
	})
}
