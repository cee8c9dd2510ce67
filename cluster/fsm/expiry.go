package fsm

import (
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// A horizon cannot pass the end of its lineage, so it would keep the last state of every ended lineage. Expiry ends
// that, too. An expired lineage accepts no new fork, and new pins only where it has one, so what it must keep only
// shrinks.

// Excludes reports whether nothing new may rely on an LSN of the horizon's lineage, unless that LSN is a pin.
func (h Horizon) Excludes(at pg.LSN) bool { return h.Expired || at < h.Planned }

// ExpiredAt reports whether an LSN of a lineage belongs to an expired lineage, and is not one of its pins.
func ExpiredAt(s *State, branch uint32, at pg.LSN) bool {
	keeper := s.Keeper(branch, at)
	return s.Horizon(keeper).Expired && !slices.Contains(s.Pins(keeper), at)
}

// Forgettable reports whether a lineage has expired and nothing refers to it. A lineage whose timeline ID a later
// failover could choose stays, so that the reuse is detected.
func Forgettable(s *State, branch uint32) bool {
	b := s.Branch(branch)
	main := s.Branch(0)
	if b == nil || main == nil || !s.Horizon(branch).Expired || b.Timeline > main.Timeline {
		return false
	}
	leased := slices.ContainsFunc(s.Leases, func(l Lease) bool { return l.On(branch) })
	return !leased && len(s.Pins(branch)) == 0 && len(s.Offspring(branch)) == 1
}

func expireLineage(s *State, c *command.ExpireLineage) error {
	switch {
	case s.Format < OperationsFormat:
		return refuse("lineages expire only from cluster format %d on", OperationsFormat)
	case c.Branch == 0 || s.Branch(c.Branch) == nil || s.Named.Number(c.Branch) != nil:
		return refuse("lineage %d does not exist", c.Branch)
	case c.Branch == s.Main:
		return refuse("lineage %d is main", c.Branch)
	case c.For != nil && *c.For != *s.Kept():
		return refuse("the retention policy has changed since lineage %d was found to have expired", c.Branch)
	case s.OldestLease(c.Branch) != 0:
		return refuse("a lease pins %s of lineage %d", s.OldestLease(c.Branch), c.Branch)
	case s.OldestFork(c.Branch) != 0:
		return refuse("a lineage forked from lineage %d at %s", c.Branch, s.OldestFork(c.Branch))
	}
	s.setHorizon(c.Branch, func(h *Horizon) { h.Expired = true })
	return nil
}

func forgetLineage(s *State, c *command.ForgetLineage) error {
	if !Forgettable(s, c.Branch) {
		return refuse("lineage %d is still needed, or does not exist", c.Branch)
	}
	gone := *s.Branch(c.Branch)
	forgetLineages(s, []uint32{c.Branch}) // copies s.Branches
	for i := range s.Branches {
		if parent := &s.Branches[i]; parent.Number == gone.Parent {
			parent.ExpiredTimelines = slices.Concat(parent.ExpiredTimelines, gone.ExpiredTimelines, []pg.TimelineID{gone.Timeline})
		}
	}
	return nil
}
