package plan

import (
	"hash/maphash"
	"slices"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/life/rowlife"
	"everpage/cmd/rows/life/undomark"
	"everpage/cmd/rows/spoolfile"
)

// X sets a value from 0 to 1, and Y sets it back. An undo of both has nothing to write in that row, so it is no event in the
// row's life. A later undo of Y alone would write 1, and so bring X back. The same holds if X inserts a row and Y deletes it.
//
// An older undo (see older.go) overlaps the selection if it names selected transactions too. This file makes a conflict of
// what seems to remain of those in a row that its other transactions wrote.

// overlaps has the rows that the unselected transactions of overlapping undos left behind.
type overlaps map[overlap]bool

type overlap struct {
	undo  *undomark.Mark
	table tableID
	key   uint64 // a hash; a collision only adds a conflict
}

var overlapSeed = maphash.MakeSeed()

// overlapOf identifies a row by its key, or without one, by all its values.
func overlapOf(undo *undomark.Mark, t *rowchange.Table, row [][]byte) overlap {
	var key [][]byte
	for i, value := range row {
		if value != nil && (len(t.Key) == 0 || slices.Contains(t.Key, i)) {
			key = append(key, value)
		}
	}
	return overlap{undo, idOf(t), maphash.Bytes(overlapSeed, spoolfile.AppendRecord(nil, key))}
}

// applyOverlaps keeps a row from getting values back that an older undo has rejected.
//
// A step is one transaction's write of the row. Those from r.From through r.Until remain to be undone. The row is in
// conflict if an undo names such a step, and the step began with a row that the undo's other transactions left behind.
func (p *planner) applyOverlaps(r *resolved) {
	if len(p.overlaps) == 0 || r.State != rowlife.Pending || r.Kind == rowchange.Insert {
		return
	}
	for _, step := range r.change.Steps {
		if !step.Selected || step.Old == nil || step.At < r.From || step.At > r.Until {
			continue
		}
		for _, undo := range step.UndoneBy {
			if p.overlaps[overlapOf(undo, step.From.Table, step.Old)] {
				r.State = rowlife.Overlapped
				r.Writer = undo.XID
			}
		}
	}
}
