package follow

import (
	"fmt"
	"slices"

	"everpage/backup/archive"
	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/stream"
)

// This file derives a node's work from the cluster state. All its functions are pure, and targets are passed by value.

// phase says whether a source needs a base backup, and whether this node takes it. It matters only while a primary is
// attached.
type phase int

const (
	awaitingFirst  phase = iota // main has no complete base backup, and another node takes it
	importingFirst              // main has no complete base backup, and this node takes it
	following                   // this node receives and ingests the WAL of main
	awaitingNext                // another node takes the base backup of a new history; main is still the old one
	importingNext               // this node takes that base backup
	// reimporting is importingNext in a cluster state that predates multiple histories. The other nodes stay in
	// following.
	reimporting
)

// phaseOf derives the phase of the node with the given ID.
func phaseOf(s *cluster.State, id string) phase {
	onImporter, elsewhere := reimporting, following
	if main := s.Branch(0); main == nil || !main.Imported {
		onImporter, elsewhere = importingFirst, awaitingFirst
	} else if s.Beginning() {
		onImporter, elsewhere = importingNext, awaitingNext
	}
	if s.Follow.Importer == id {
		return onImporter
	}
	return elsewhere
}

func (p phase) imports() bool     { return p == importingFirst || p == importingNext || p == reimporting }
func (p phase) awaits() bool      { return p == awaitingFirst || p == awaitingNext }
func (p phase) addsHistory() bool { return p == awaitingNext || p == importingNext }

// target is one node's view of the cluster state: the primary to follow, and the lineage to write.
type target struct {
	Node string

	// The primary, as in fsm.Follow.
	Conninfo         string
	Sender           string
	Kind             pg.ServerKind
	Slot             string // this node's slot
	Primary          string // address and user, for messages
	Major            pg.Major
	SystemIdentifier uint64
	WALSegmentSize   uint32
	Place            uint32 // locates the history's WAL; see fsm.System
	Several          bool   // each new history gets its own Place
	Phase            phase
	TakeOver         string // ID of the pending take-over, which fences the primary
	TakeOverEpoch    uint64
	SuccessorSends   bool   // its successor introduces itself, and is not looked for
	Successor        string // the address that it has advertised, if any

	// The lineage, which is main unless the target comes from target.of or imports.adopt.
	Branch   uint32
	Timeline pg.TimelineID
	History  wal.History   // of Timeline
	Imported bool          // its base backup is complete
	Importer string        // ID of the node that takes the pending base backup
	Start    pg.LSN        // of the base backup
	Deleted  bool          // it is marked as deleted
	Known    []uint32      // all lineages of the source
	Parent   uint32        // 0 if it starts with a base backup
	Fork     pg.LSN        // where it leaves Parent
	Begin    pg.LSN        // start of its timeline's WAL, if that is after Fork
	Newest   pg.TimelineID // the followed timeline; servers on an older one are rejected
	Until    pg.LSN        // stop at this switch point; 0 means never
}

// targetOf derives the target of the node with the given ID.
func targetOf(opt *Options, id string, s *cluster.State) (target, error) {
	f := s.Follow
	st := target{
		Node: opt.Node, Conninfo: f.Conninfo, Primary: f.Primary, Major: f.Major, SystemIdentifier: f.SystemIdentifier, WALSegmentSize: f.WALSegmentSize,
		Kind: f.Kind, Importer: f.Importer, Phase: phaseOf(s, id), Several: f.Several, Known: s.BranchesAnd(nil),
		TakeOver: s.TakeOvers.Pending.ID, TakeOverEpoch: s.TakeOvers.Epoch, Successor: f.Successor,
		Sender: f.Sender, SuccessorSends: s.TakeOvers.Pending.SendsWAL,
	}
	var err error
	if st.Slot, err = stream.NodeSlot(opt.SlotOwner, opt.Node); err != nil {
		return st, err
	}
	b := s.Branch(0)
	if b == nil {
		return st, nil
	}
	st, err = st.of(s, b)
	st.Newest, st.Deleted = s.FollowedTimeline(), b.Dropped > 0
	if st.Phase.addsHistory() || !b.Imported { // the primary may differ from main's server
		st.SystemIdentifier, st.Major, st.WALSegmentSize = f.SystemIdentifier, f.Major, f.WALSegmentSize
	}
	return st, err
}

func (s target) hasPrimary() bool { return s.Conninfo != "" || s.Sender != "" }

// identity returns the system identifier and timeline that the primary must have.
func (s target) identity() stream.ServerIdentity {
	return stream.ServerIdentity{SystemID: s.SystemIdentifier, Timeline: s.Newest, Kind: s.Kind}
}

// of returns the target for another lineage of the same source.
func (s target) of(c *cluster.State, b *fsm.Branch) (target, error) {
	system := c.SystemOf(b.Number)
	s.SystemIdentifier, s.Major, s.WALSegmentSize, s.Place = system.SystemIdentifier, system.Major, system.WALSegmentSize, system.Place
	s.Branch, s.Timeline, s.Imported, s.Start, s.Parent, s.Fork, s.Until = b.Number, b.Timeline, b.Imported, b.Start, b.Parent, b.Fork, 0
	s.Begin = b.Begin
	var err error
	s.History, err = HistoryOf(b)
	return s, err
}

// HistoryOf returns the timeline history of a lineage.
func HistoryOf(b *fsm.Branch) (wal.History, error) {
	h := wal.History{Timeline: b.Timeline}
	if len(b.History) == 0 {
		return h, nil
	}
	h, err := wal.ParseHistory(b.Timeline, b.History)
	if err != nil {
		return h, fmt.Errorf("lineage %d: %w", b.Number, err)
	}
	return h, nil
}

// needsRestart reports whether the change to next must end the current round, which is writing the lineage using.
func (s target) needsRestart(next target, using uint32) bool {
	gone := func(branch uint32) bool { return !slices.Contains(next.Known, branch) }
	switch {
	case s.TakeOverEpoch != next.TakeOverEpoch, s.Sender != next.Sender:
		return true
	case slices.ContainsFunc(s.Known, gone) && !next.Phase.imports(): // the next round drops deleted lineages
		return true
	case s.Conninfo != next.Conninfo || s.Kind != next.Kind || s.Slot != next.Slot || s.SystemIdentifier != next.SystemIdentifier || s.Major != next.Major:
		return true
	case !next.hasPrimary() && (s.Imported != next.Imported || !slices.Equal(s.Known, next.Known)):
		// The set of tails has changed.
		return true
	case next.Phase.imports(), next.Phase == awaitingFirst: // an import creates its own lineage
		return s.Phase.imports() != next.Phase.imports()
	case next.Phase.addsHistory() != s.Phase.addsHistory():
		return true
	}
	return next.Branch != using
}

// archiveID locates the WAL of the target's history in the object store.
func (s target) archiveID() archive.ID {
	return archive.ID{SystemID: s.SystemIdentifier, SegmentSize: wal.SegmentSize(s.WALSegmentSize), Place: s.Place}
}
