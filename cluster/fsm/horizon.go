package fsm

import (
	"cmp"
	"slices"

	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
)

// The horizon of a branch moves in two steps: once it is planned nothing new may rely on what lies below, and only when it is applied the nodes take it away.

// LeaseFormat is the first cluster format that supports leases of one moment, and owners of leases.
const LeaseFormat = 6

func (s *State) setRetention(c *command.SetRetention) error {
	if c.Retention < 0 || (c.Retention > 0 && c.Bytes > 0) {
		return refuse("invalid retention of %s and %d bytes: specify a positive duration, a WAL size, or neither to retain all history", c.Retention, c.Bytes)
	}
	if k := c.Keep; min(k.Daily, k.Monthly) < 0 || max(k.Daily, k.Monthly) > command.MaxPoints || k.WAL < 0 {
		return refuse("invalid retention %s", c)
	}
	if !c.SameWindow {
		s.Retention, s.RetentionBytes = c.Retention, c.Bytes
		s.RetentionSet = s.Format >= SenderFormat
	}
	s.Keep = s.Keep.With(c.Keep, c.Changes)
	s.Points = s.Points.prune(s.Keep)
	s.Horizons = slices.Clone(s.Horizons)
	for i := range s.Horizons { // who asks for more history to be kept must not lose what was still there
		s.Horizons[i].Planned = s.Horizons[i].Applied
	}
	return nil
}

// Kept returns the retention that is in force.
func (s *State) Kept() *command.SetRetention {
	return &command.SetRetention{Retention: s.Retention, Bytes: s.RetentionBytes, Keep: s.Keep}
}

// Keeper returns the lineage that stores the given lineage's versions at an LSN. Below the fork point, that is an
// ancestor.
func (s *State) Keeper(branch uint32, at pg.LSN) uint32 {
	for range len(s.Branches) + len(s.Named) { // a bound, should parents ever go in a circle
		b := s.Branch(branch)
		if b == nil || b.Parent == 0 || at > b.Fork {
			break
		}
		branch = b.Parent
	}
	return branch
}

// ForksBeforeHeader reports whether a lineage leaves that of a position at the start of a WAL page, and the position is
// in that page's header. The lineage then has the position's state, although their keepers differ.
func (s *State) ForksBeforeHeader(branch uint32, at command.Position) bool {
	size := wal.SegmentSize(s.SystemOf(at.Branch).WALSegmentSize)
	keeper := s.Keeper(at.Branch, at.LSN)
	return s.Keeper(branch, at.LSN) != keeper && s.Keeper(branch, size.BeforeHeader(at.LSN)) == keeper
}

// forkable refuses a fork at an LSN below which the parent's versions may be gone.
func (s *State) forkable(parent uint32, at pg.LSN) error {
	if parent == 0 {
		return nil
	}
	if h := s.Horizon(s.Keeper(parent, at)); h.Excludes(at) {
		return refuse("cannot fork lineage %d at %s: its horizon is planned at %s", parent, at, h.Planned)
	}
	return nil
}

// OldestFork returns the oldest fork point on a lineage, or 0 if there is none. It ignores descendants whose own
// horizon has passed the fork: they serve no earlier reads, and need only each page's newest version at the fork, which
// is retained anyway.
func (s *State) OldestFork(branch uint32) pg.LSN {
	var oldest pg.LSN
	for _, b := range s.Branches {
		if h := s.Horizon(b.Number); h.Applied > b.Fork || h.Expired {
			continue
		}
		if b.Parent != 0 && s.Keeper(b.Parent, b.Fork) == branch && (oldest == 0 || b.Fork < oldest) {
			oldest = b.Fork
		}
	}
	return oldest
}

// setHorizon is where both horizons change.
func (s *State) setHorizon(branch uint32, change func(*Horizon)) {
	s.Horizons = slices.Clone(s.Horizons)
	for i := range s.Horizons {
		if s.Horizons[i].Branch == branch {
			change(&s.Horizons[i])
			return
		}
	}
	h := Horizon{Branch: branch}
	change(&h)
	s.Horizons = append(s.Horizons, h)
	slices.SortFunc(s.Horizons, func(a, b Horizon) int { return int(a.Branch) - int(b.Branch) })
}

func (s *State) planHorizon(c *command.PlanHorizon) error {
	if s.Branch(c.Branch) == nil || c.Branch == 0 {
		return refuse("lineage %d does not exist", c.Branch)
	}
	if c.For != nil && *c.For != *s.Kept() {
		return refuse("the retention policy has changed since the horizon of lineage %d was computed", c.Branch)
	}
	if have := s.Horizon(c.Branch).Planned; c.LSN < have {
		return refuse("the horizon of lineage %d is already planned at %s", c.Branch, have)
	}
	if at := s.OldestFork(c.Branch); at != 0 && c.LSN > at {
		return refuse("a lineage forked from lineage %d at %s", c.Branch, at)
	}
	s.setHorizon(c.Branch, func(h *Horizon) { h.Planned = c.LSN })
	return nil
}

func (s *State) applyHorizon(c *command.ApplyHorizon) error {
	h := s.Horizon(c.Branch)
	if c.LSN > h.Planned {
		return refuse("the horizon of lineage %d is planned at %s, not %s", c.Branch, h.Planned, c.LSN)
	}
	if c.LSN < h.Applied {
		return refuse("the horizon of lineage %d is already at %s", c.Branch, h.Applied)
	}
	if pin := s.OldestLease(c.Branch); pin != 0 && c.LSN > pin {
		return refuse("a lease pins %s of lineage %d", pin, c.Branch)
	}
	s.setHorizon(c.Branch, func(h *Horizon) { h.Applied = c.LSN })
	s.forgetDropped(c.Branch)
	return nil
}

// Applicable returns the LSN up to which a planned horizon can be applied. Leases that predate the plan hold it back.
func (s *State) Applicable(h Horizon) pg.LSN {
	if pin := s.OldestLease(h.Branch); pin != 0 {
		return min(h.Planned, pin)
	}
	return h.Planned
}

// OldestLease returns the oldest LSN of a lineage at which a lease holds the horizon, 0 if there is none. A lease of a
// lineage that forked off later counts.
func (s *State) OldestLease(branch uint32) pg.LSN {
	var oldest pg.LSN
	for _, l := range s.Leases {
		holds := (!l.Moment && s.Keeper(l.Branch, l.LSN) == branch) || MountHolds(s, l, branch)
		if holds && (oldest == 0 || l.LSN < oldest) {
			oldest = l.LSN
		}
	}
	return oldest
}

// Pins returns the sorted LSNs of the leases, kept points and branches whose versions a lineage stores. Below the
// horizon, a new pin must coincide with an existing one, so the set there only shrinks.
func (s *State) Pins(branch uint32) []pg.LSN {
	pins := append(s.Named.pins(branch), LeasePins(s, branch)...)
	for _, p := range s.Points {
		if p.Branch == branch {
			pins = append(pins, p.LSN)
		}
	}
	slices.Sort(pins)
	return slices.Compact(pins)
}

// LeasePins returns those of a lineage's pins that belong to leases.
func LeasePins(s *State, branch uint32) (pins []pg.LSN) {
	for _, l := range s.Leases {
		for _, at := range l.Positions() {
			if s.Keeper(at.Branch, at.LSN) == branch {
				pins = append(pins, at.LSN)
			}
		}
	}
	return pins
}

// leastFormat returns the format that a member must know. An older release would take a lease of one moment for one
// that holds the horizon.
func (s *State) leastFormat() uint32 {
	if slices.ContainsFunc(s.Leases, func(l Lease) bool { return l.Moment }) {
		return max(s.Format, LeaseFormat)
	}
	return s.Format
}

// Lease finds a lease by its number.
func (s *State) Lease(number uint64) *Lease {
	for i := range s.Leases {
		if s.Leases[i].Number == number {
			return &s.Leases[i]
		}
	}
	return nil
}

// lease answers the lease's number.
func (s *State) lease(c *command.Lease) (any, error) {
	s.Leases = slices.Clone(s.Leases)
	if c.Renew != 0 {
		if l := s.Lease(c.Renew); l != nil {
			l.Seconds, l.Renewed, l.Moment, l.ExpiresUS = c.Seconds, s.Index, l.Moment || c.Moment, c.ExpiresUS
			l.Kept = l.Kept || c.Kept
			return l.Number, nil
		}
		return nil, refuse("lease %d has expired or was released", c.Renew)
	}
	if s.Branch(c.Branch) == nil || c.Branch == 0 {
		return nil, refuse("lineage %d does not exist", c.Branch)
	}
	if h := s.Horizon(s.Keeper(c.Branch, c.LSN)); h.Excludes(c.LSN) && !(c.Moment && s.IsPoint(c.Branch, c.LSN)) {
		return nil, refuse("%s is below the horizon of lineage %d, which is planned at %s", c.LSN, c.Branch, h.Planned)
	}
	if s.Lease(c.Number) != nil {
		return nil, refuse("lease %d already exists", c.Number)
	}
	l := Lease{
		Number: cmp.Or(c.Number, s.NextLease), Branch: c.Branch, LSN: c.LSN, Seconds: c.Seconds, Renewed: s.Index,
		Holder: c.Holder, Moment: c.Moment, Owner: c.Owner, ExpiresUS: c.ExpiresUS, Kept: c.Kept,
	}
	s.NextLease = max(s.NextLease, l.Number+1)
	s.Leases = append(s.Leases, l)
	return l.Number, nil
}
