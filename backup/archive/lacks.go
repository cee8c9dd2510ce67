package archive

import (
	"slices"

	"everpage/wal/pg"
)

// Lacks reports whether a deleted object had WAL of a timeline after an LSN that none of the present objects has. That
// tells a loss from the routine deletion of pieces and of expired WAL. present must be sorted.
func (id ID) Lacks(present []string, deleted string, tli pg.TimelineID, after pg.LSN) bool {
	size := id.SegmentSize
	gone, ok := id.parse(deleted)
	if !ok || gone.timeline != tli || gone.end(size) <= after {
		return false
	}
	first, _ := slices.BinarySearch(present, id.segmentName(tli, gone.number))
	reached := max(gone.begin(size), after)
	for _, name := range present[first:] { // a segment's name sorts before those of its pieces, and these by their start
		o, ok := id.parse(name)
		if !ok {
			continue
		}
		if o.timeline != tli || o.begin(size) > reached {
			break
		}
		reached = max(reached, o.end(size))
		if reached >= gone.end(size) {
			return false
		}
	}
	return true
}
