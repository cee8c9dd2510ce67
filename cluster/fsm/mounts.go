package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"everpage/cluster/command"
)

// The lease of a mount is a lease of one moment that can move, and need not expire. It may also hold the history after
// that moment, for a limited time.

// MaxMounts bounds the mounts of a source, of which each branch may have one.
const MaxMounts = MaxNamed + 1000

// Mount is the part of a lease that only a mount has.
type Mount struct {
	command.Mount
	Pinned     uint64 // index of the command that last changed what Backup and NextBackup refer to
	Backup     command.MountBackup
	UnstoredUS int64 `json:",omitempty"` // since when Backup has not been MountStored, like ReportedUS
	Stalled    int   `json:",omitempty"` // the hours that AgeMounts has counted since it last moved
	// NextBackup is Backup for Next. It is empty unless the mount has a Next, and keeps its limit.
	NextBackup command.MountBackup `json:",omitempty"`
}

// IsMount reports whether the lease is that of a mount.
func (l Lease) IsMount() bool { return l.Mount.ID != "" }

// Protected reports whether removing the lease's pages needs force. The server of a branch can be made again.
func (l Lease) Protected() bool { return l.IsMount() && l.Mount.Role != command.MountBranch }

// Position returns the lineage and the LSN.
func (l Lease) Position() command.Position { return command.Position{Branch: l.Branch, LSN: l.LSN} }

// Positions returns what the lease pins.
func (l Lease) Positions() []command.Position {
	if l.Mount.Next.LSN == 0 {
		return []command.Position{l.Position()}
	}
	return []command.Position{l.Position(), l.Mount.Next}
}

// On reports whether one of the lease's positions names a lineage.
func (l Lease) On(branch uint32) bool { return l.Branch == branch || l.Mount.Next.Branch == branch }

// FindMount returns the lease of a mount, or nil.
func FindMount(s *State, id string) *Lease {
	i := slices.IndexFunc(s.Leases, func(l Lease) bool { return l.IsMount() && l.Mount.ID == id })
	if i < 0 {
		return nil
	}
	return &s.Leases[i]
}

// MountHistory is the state of the history after a mount's position. The values appear in JSON output.
type MountHistory string

// The states of a mount's history.
const (
	HistoryUnneeded MountHistory = ""
	HistoryHeld     MountHistory = "held"
	HistoryReleased MountHistory = "released" // the mount has stalled, but can still move on
	HistoryLost     MountHistory = "lost"     // a horizon has passed the mount
)

// HistoryOfMount returns the state of the history after a lease's position.
func HistoryOfMount(s *State, l Lease) MountHistory {
	if !l.Mount.History || IsPredecessor(s, l) {
		return HistoryUnneeded
	}
	for _, b := range slices.Concat(s.Line(l.Branch), s.Line(s.Main)) {
		if continues(s, l, b.Number) && passed(s.Horizon(b.Number), l.Position()) {
			return HistoryLost
		}
	}
	if l.Mount.Stalled > command.StalledHours { // the first hour was incomplete
		return HistoryReleased
	}
	return HistoryHeld
}

// MountHolds reports whether a lease is that of a mount, and holds the horizon of a lineage.
func MountHolds(s *State, l Lease, branch uint32) bool {
	return l.Mount.History && continues(s, l, branch) && !passed(s.Horizon(branch), l.Position()) && HistoryOfMount(s, l) == HistoryHeld
}

// continues reports whether a mount can move along a lineage. That of a branch stays on it, and others follow failovers.
func continues(s *State, l Lease, branch uint32) bool {
	if s.Named.Number(l.Branch) != nil || s.Named.Number(branch) != nil {
		return branch == l.Branch
	}
	// Members with an earlier format lack this rule, and all must agree on whether a horizon is applied.
	if s.Format >= SenderFormat && s.ForksBeforeHeader(branch, l.Position()) {
		return true
	}
	return s.Keeper(branch, l.LSN) == s.Keeper(l.Branch, l.LSN)
}

func passed(h Horizon, at command.Position) bool { return h.Expired || at.LSN < h.Applied }

// checkPinnable refuses a position whose pages may be gone, or are about to be. A horizon that is only planned is no
// obstacle: nothing is deleted before it is applied, and a mount cannot choose another position.
func checkPinnable(s *State, at command.Position) error {
	b := s.Branch(at.Branch)
	if at.Branch == 0 || b == nil {
		return refuse("lineage %d does not exist", at.Branch)
	}
	if b.Dropped > 0 {
		return refuse(`lineage %d was dropped; run "everpage history undrop %[1]d" to restore it`, at.Branch)
	}
	keeper := s.Keeper(at.Branch, at.LSN)
	if h := s.Horizon(keeper); passed(h, at) && !slices.Contains(s.Pins(keeper), at.LSN) {
		return refuse("%s is below the horizon of lineage %d, which is at %s", at.LSN, keeper, h.Applied)
	}
	return s.refuseRemoved()
}

func putMount(s *State, c *command.PutMount) error {
	var old Lease
	if found := FindMount(s, c.ID); found != nil {
		old = *found
	}
	switch {
	case c.ID == "" || c.At.LSN == 0:
		return never("a mount requires an ID and a position")
	case s.Format < OperationsFormat:
		return refuse("mounts require cluster format %d", OperationsFormat)
	case s.Format < TakeOverFormat && c.MountEviction != command.MountEviction{}:
		return refuse("this mount requires cluster format %d", TakeOverFormat)
	case c.At.LSN < old.LSN: // a delayed report must not unpin the pages that the mount reads now
		return refuse("the mount has already moved from %s to %s", c.At.LSN, old.LSN)
	case old.IsMount():
	case s.Lease(c.Number) != nil:
		return refuse("lease %d already exists", c.Number)
	case len(s.Leases) >= MaxMounts:
		return refuse("cannot add a mount to a source with %d leases", len(s.Leases))
	}
	if HandedOver(s, c.Mount, c.At.Branch) {
		s.Leases = slices.DeleteFunc(slices.Clone(s.Leases), func(l Lease) bool { return l.Mount.ID == c.ID })
		return nil
	}
	l := reported(s, old, c)
	for _, at := range l.Positions() {
		if slices.Contains(old.Positions(), at) {
			continue
		}
		if err := checkPinnable(s, at); err != nil {
			return err
		}
	}
	s.Leases = slices.Clone(s.Leases)
	if old.IsMount() {
		*s.Lease(l.Number) = l
		return nil
	}
	s.Leases = append(s.Leases, l)
	s.NextLease = max(s.NextLease, l.Number+1)
	return nil
}

// reported returns a mount's lease after a report. old is zero for the first one.
func reported(s *State, old Lease, c *command.PutMount) Lease {
	l := Lease{
		Number: cmp.Or(old.Number, c.Number, s.NextLease), Branch: c.At.Branch, LSN: c.At.LSN, Seconds: c.Seconds,
		Renewed: s.Index, Holder: c.Holder, Moment: true, Owner: c.Owner, Mount: old.Mount,
	}
	l.Mount.Mount = c.Mount
	if c.Seconds != 0 {
		l.ExpiresUS = c.ReportedUS + (time.Duration(c.Seconds) * time.Second).Microseconds()
	}
	if l.LSN != old.LSN {
		l.Mount.Stalled = 0
	} else if keepsNext(old.Mount, c.Next) {
		l.Mount.Next = old.Mount.Next
	}
	resetBackup(&l, old, s.Index)
	return l
}

// keepsNext reports whether a report may be older than the one that announced a move, which may have happened since.
func keepsNext(old Mount, next command.Position) bool {
	return next.LSN == 0 || (next.LSN < old.Next.LSN && old.NextBackup == command.MountStored)
}

// resetBackup discards the leader's findings that do not apply to a lease after the report at an index.
func resetBackup(l *Lease, old Lease, index uint64) {
	m := &l.Mount
	sameKind := m.Role == old.Mount.Role && m.KeepsLimit == old.Mount.KeepsLimit
	stayed := sameKind && l.Position() == old.Position()
	if stayed && (!m.KeepsLimit || m.Next == old.Mount.Next) {
		return
	}
	m.Pinned = index
	m.NextBackup = ""
	if m.KeepsLimit && m.Next.LSN != 0 {
		m.NextBackup = command.LacksLease
	}
	switch {
	case stayed:
	case sameKind && l.Position() == old.Mount.Next && old.Mount.NextBackup == command.MountStored:
		m.Backup = command.MountStored // the root pins it as Next
		m.UnstoredUS = 0
	default:
		m.Backup = command.LacksLease
		m.UnstoredUS = cmp.Or(m.UnstoredUS, m.ReportedUS)
	}
}

func setMountBackup(s *State, c *command.SetMountBackup) {
	s.Leases = slices.Clone(s.Leases)
	l := s.Lease(c.Lease)
	if l == nil || !l.IsMount() || l.Mount.Pinned != c.Pinned {
		return
	}
	l.Mount.Backup = c.Backup
	l.Mount.NextBackup = c.NextBackup
	if c.Backup == command.MountStored {
		l.Mount.UnstoredUS = 0
	}
}

func ageMounts(s *State, c *command.AgeMounts) {
	s.Leases = slices.Clone(s.Leases)
	for _, number := range c.Leases {
		if l := s.Lease(number); l != nil && l.Mount.History {
			l.Mount.Stalled++
		}
	}
}

// RefuseMounted returns an error that names the protected mounts and kept clones among the affected leases, if there are any.
func RefuseMounted(leases []Lease, affected func(Lease) bool) error {
	names := nameMounts(leases, affected)
	if len(names) == 0 {
		return nil
	}
	return refuse("this would remove pages that these mounts or clones have not fetched: %s; "+
		"remove them or let them fetch all pages, or add --abandon-mounts if their data may be lost", someOf(names))
}

// RefuseDetach returns an error that names the mounts that can keep their limit only while the primary is followed.
func RefuseDetach(s *State) error {
	names := nameMounts(s.Leases, func(l Lease) bool {
		return l.Mount.KeepsLimit && onFollowedSystem(s, l.Branch) && !IsPredecessor(s, l)
	})
	if len(names) == 0 {
		return nil
	}
	return refuse(`these mounts can evict pages only while the primary is attached: %s; run "everpage restore DIR --remount --disk all" `+
		"for each, or add --abandon-mounts if their disks may fill up", someOf(names))
}

func nameMounts(leases []Lease, affected func(Lease) bool) (names []string) {
	for _, l := range leases {
		switch {
		case l.Protected() && affected(l):
			names = append(names, fmt.Sprintf("%s (%s, lease %d)", l.Holder, l.Mount.Role, l.Number))
		case l.Kept && affected(l):
			names = append(names, fmt.Sprintf("%s (lease %d)", l.Holder, l.Number))
		}
	}
	return names
}

// keepingMounts applies a change of branches, and refuses it if it ends the lease of a protected mount without force.
func keepingMounts(s *State, force bool, change func() error) error {
	before := s.Leases
	if err := change(); err != nil || force {
		return err
	}
	return RefuseMounted(before, func(l Lease) bool { return s.Lease(l.Number) == nil })
}
