package fsm

import (
	"slices"

	"everpage/cluster/command"
)

// Membership orders the changes of members. It stays empty until the cluster has OperationsFormat.
type Membership struct {
	// Epoch increases whenever a node joins, is removed, or starts or stops draining.
	Epoch uint64 `json:",omitempty"`
	// Removed lists the IDs of former members, which cannot join again. An empty data directory gets a new ID.
	Removed []string `json:",omitempty"`
}

// WasRemoved reports whether the removal of a node is on record.
func (m Membership) WasRemoved(id string) bool { return slices.Contains(m.Removed, id) }

func (s *State) advanceMembership() {
	if s.Format >= OperationsFormat {
		s.Membership.Epoch++
	}
}

func (s *State) recordRemoval(id string) {
	if s.Format >= OperationsFormat {
		s.Membership.Removed = append(slices.Clone(s.Membership.Removed), id)
	}
	s.advanceMembership()
}

// removeCheckedNode removes a node, unless the members have changed since the removal was found to be safe.
func (s *State) removeCheckedNode(c *command.RemoveNode) error {
	switch {
	case c.NextEpoch == 0:
	case s.Membership.WasRemoved(c.ID):
		return nil // proposed twice
	case c.NextEpoch != s.Membership.Epoch+1:
		return refuse("the members of the cluster were changed concurrently; try again")
	}
	return s.removeNode(c)
}
