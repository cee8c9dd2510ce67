package objectplan

import (
	"maps"
	"slices"

	"everpage/cmd/rows/schema/inventory"
)

// This file ties a Schedule to the inventory, which checks its result independently of pg_dump and of the source. The
// inventory lists the lost tables and their parts from the history's catalog pages. The undo fails if an expected item
// does not exist at its end.

// expected returns the items that the undo must bring back. An item that the destination lacks is excused only if the
// schedule names it to the user: as left out, or as having a successor, such as an equal index of another name.
//
// It adds the items with successors to Schedule.Successors, so that none is excused silently.
func (s *scheduler) expected(lacking inventory.Inventory) inventory.Inventory {
	succeeded := map[string]bool{}
	for p, fate := range s.decided {
		if fate == fatePresent {
			succeeded[p.label] = true
		}
	}
	leftOut := slices.AppendSeq(slices.Clone(s.result.Unselected), maps.Keys(s.result.Irrecoverable))
	var expected inventory.Inventory
	for _, item := range lacking.Without(leftOut) {
		if !succeeded[item.Label] {
			expected = append(expected, item)
		} else if !slices.Contains(s.result.Successors, item.Label) {
			s.result.Successors = append(s.result.Successors, item.Label)
		}
	}
	return expected
}
