package fsm

import (
	"math"
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// maxRestored bounds how many copies are known that nobody follows yet.
const maxRestored = 1000

// reserveTimeline answers the timeline's id.
func (s *State) reserveTimeline(c *command.ReserveTimeline) (any, error) {
	if len(s.Branches) == 0 {
		return nil, refuse("the cluster has no history yet")
	}
	r := Restored{Branch: s.Keeper(c.Branch, c.Fork), Fork: c.Fork, Begin: c.Begin, Changed: c.Changed, Purpose: c.Purpose}
	if c.Branch != 0 {
		if s.Branch(c.Branch) == nil {
			return nil, refuse("lineage %d does not exist", c.Branch)
		}
	}
	if c.Branch != 0 && c.Seconds != 0 {
		number, err := s.lease(&command.Lease{Branch: c.Branch, LSN: c.Fork, Seconds: c.Seconds})
		if err != nil {
			return nil, err
		}
		r.Lease = number.(uint64)
	}
	r.Timeline = s.NextTimeline
	for _, b := range s.Branches {
		r.Timeline = max(r.Timeline, b.Timeline+1)
	}
	if b := s.Named.Number(r.Branch); b != nil && r.inPlace() {
		return nil, refuse("branch %q cannot be restored in place, because the cluster could not follow that server; restore it into a new directory", b.Name)
	} else if b != nil {
		r.Timeline = max(r.Timeline, b.Timeline+1)
	}
	if r.Timeline == math.MaxUint32 {
		return nil, refuse("timeline IDs are exhausted")
	}
	s.Restored = slices.Clone(s.Restored)
	if c.Reclaim && r.inPlace() {
		r.Timeline = min(r.Timeline, s.reclaimable())
		s.Restored = slices.DeleteFunc(s.Restored, func(x Restored) bool { return x.Timeline == r.Timeline })
	}
	s.raiseTimeline(r.Timeline)
	if c.Branch == 0 {
		return r.Timeline, nil
	}
	if len(s.Restored) >= maxRestored {
		evict := 0
		if c.Reclaim {
			evict = max(0, slices.IndexFunc(s.Restored, func(x Restored) bool { return !x.inPlace() }))
		}
		s.Restored = slices.Delete(s.Restored, evict, evict+1)
	}
	s.Restored = append(s.Restored, r)
	return r.Timeline, nil
}

// inPlace reports whether the copy was made to replace the primary.
func (r Restored) inPlace() bool { return r.Lease != 0 }

// clone reports whether the record looks like those that older releases made for every clone. So does that of a plain
// copy whose WAL was gone, which has no archive and no standbys either.
func (r Restored) clone() bool { return r.Begin != 0 && !r.inPlace() }

// reclaimable returns the lowest timeline above those of all primaries, past or planned, that no known copy has. Every
// number that a primary skips costs a history file. Without evidence that clones took the numbers, none is reclaimed.
func (s *State) reclaimable() pg.TimelineID {
	var tli pg.TimelineID
	for _, b := range s.Branches {
		tli = max(tli, b.Timeline+1)
	}
	for _, r := range s.Restored {
		if r.inPlace() {
			tli = max(tli, r.Timeline+1)
		}
	}
	if !slices.ContainsFunc(s.Restored, func(r Restored) bool { return r.clone() && r.Timeline >= tli }) {
		return math.MaxUint32
	}
	for slices.ContainsFunc(s.Restored, func(r Restored) bool { return r.Timeline == tli && !r.clone() }) {
		tli++
	}
	return tli
}

// Copy returns the restored copy that matches a timeline, lineage and fork point. The timeline alone is not enough,
// because a promoted standby may take a reserved number.
func (s *State) Copy(timeline pg.TimelineID, branch uint32, fork pg.LSN) (Restored, bool) {
	for _, r := range s.Restored {
		if r.Timeline == timeline && r.Branch == branch && r.Fork == fork {
			return r, true
		}
	}
	return Restored{}, false
}

// followed forgets a copy that is a branch of its own from now on, and the lease that kept its fork.
func (s *State) followed(r Restored) {
	s.Restored = slices.DeleteFunc(slices.Clone(s.Restored), func(x Restored) bool { return x == r })
	s.Leases = slices.DeleteFunc(slices.Clone(s.Leases), func(l Lease) bool { return r.Lease != 0 && l.Number == r.Lease })
}
