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

// target is what the cluster agreed on that following needs, as seen from this node.
type target struct {
	Node string

	// What is followed. Conninfo is empty while nothing is.
	Conninfo         string
	Slot             string // this node's
	Primary          string // where and as whom, for people
	Major            pg.Major
	SystemIdentifier uint64
	WALSegmentSize   uint32
	Place            uint32 // where its history's WAL is kept: see fsm.System
	Hole             string
	Several          bool // a base backup begins a history that has a place of its own
	Beginning        bool // a base backup of it is taken while main is another history still

	// The branch that main names.
	Branch   uint32
	Timeline pg.TimelineID
	History  wal.History   // of Timeline
	Imported bool          // its base backup is complete
	Importer string        // id of the node that takes the base backup which is not there yet
	Mine     bool          // that is this node
	Start    pg.LSN        // of the base backup
	Deleted  bool          // it is marked as deleted
	Known    []uint32      // all branches of the source
	Parent   uint32        // the branch that it forked off, 0: it began with the base backup
	Fork     pg.LSN        // where
	Begin    pg.LSN        // where its timeline's WAL begins, if that is behind Fork
	Newest   pg.TimelineID // of the branch that main names: servers on an older one are not asked
	Until    pg.LSN        // it is followed up to here only, where another branch forks off; 0: for ever
}

// viewOf picks out of the cluster's state what following needs.
func viewOf(opt *Options, id string, s *cluster.State) (target, error) {
	f := s.Follow
	st := target{
		Node: opt.Node, Conninfo: f.Conninfo, Primary: f.Primary, Major: f.Major, SystemIdentifier: f.SystemIdentifier, WALSegmentSize: f.WALSegmentSize, Hole: f.Hole,
		Importer: f.Importer, Mine: f.Importer == id, Several: f.Several, Known: s.BranchesAnd(nil),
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
	st.Newest, st.Beginning, st.Deleted = s.FollowedTimeline(), s.Beginning(), b.Dropped > 0
	if st.Beginning { // what is asked for is the other one's by now
		st.SystemIdentifier, st.Major, st.WALSegmentSize = f.SystemIdentifier, f.Major, f.WALSegmentSize
	}
	return st, err
}

// identity is what servers must be on.
func (s target) identity() stream.ServerIdentity {
	return stream.ServerIdentity{SystemID: s.SystemIdentifier, Timeline: s.Newest}
}

// of is the state for another branch of the same cluster.
func (s target) of(c *cluster.State, b *fsm.Branch) (target, error) {
	system := c.SystemOf(b.Number)
	s.SystemIdentifier, s.Major, s.WALSegmentSize, s.Place = system.SystemIdentifier, system.Major, system.WALSegmentSize, system.Place
	s.Branch, s.Timeline, s.Imported, s.Start, s.Parent, s.Fork, s.Until = b.Number, b.Timeline, b.Imported, b.Start, b.Parent, b.Fork, 0
	s.Begin = b.Begin
	var err error
	s.History, err = HistoryOf(b)
	return s, err
}

// HistoryOf is the descent of a branch's timeline.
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

// differs tells whether what is followed must be followed anew. using is the branch that it is followed into. While a hole has this node import anew, main is the
// old branch still.
func (s target) differs(next target, using uint32) bool {
	gone := func(branch uint32) bool { return !slices.Contains(next.Known, branch) }
	switch {
	case slices.ContainsFunc(s.Known, gone) && !next.Mine: // what was deleted is removed
		return true
	case s.Conninfo != next.Conninfo || s.Slot != next.Slot || s.SystemIdentifier != next.SystemIdentifier || s.Major != next.Major:
		return true
	case next.Conninfo == "" && (s.Imported != next.Imported || !slices.Equal(s.Known, next.Known)): // there are other tails to keep
		return true
	case !next.Imported:
		return s.Mine != next.Mine
	case next.Mine:
		return !s.Mine
	case next.Beginning != s.Beginning: // another node takes the base backup
		return true
	}
	return next.Branch != using
}

// archiveID is where the WAL of the state's history is in the object store.
func (s target) archiveID() archive.ID {
	return archive.ID{SystemID: s.SystemIdentifier, SegmentSize: wal.SegmentSize(s.WALSegmentSize), Place: s.Place}
}
