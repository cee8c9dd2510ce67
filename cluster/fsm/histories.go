package fsm

import (
	"cmp"
	"slices"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// A history begins with a base backup, and has all branches that forked off there. A cluster may have several: of a server whose WAL was lost or reset, of one that was
// upgraded to another major, of another one at the same address. One is followed at most; the others stay as they are.

// ReturnFormat is the first cluster format that supports a BeginHistory without an importer.
const ReturnFormat = 4

// AllKnow reports whether all nodes support a format. Older releases cannot read the data that it introduces.
func (s *State) AllKnow(format uint32) bool {
	return !slices.ContainsFunc(s.Whole().Nodes, func(n Node) bool { return n.Format < format })
}

// SystemOf returns the system of a lineage (0 for main), or the followed system if there is no lineage yet.
func (s *State) SystemOf(branch uint32) System {
	if line := s.Line(branch); len(line) > 0 && line[0].System != nil {
		return *line[0].System
	}
	return System{SystemIdentifier: s.Follow.SystemIdentifier, Major: s.Follow.Major, WALSegmentSize: s.Follow.WALSegmentSize}
}

// SameHistory reports whether two lineages began with the same base backup.
func (s *State) SameHistory(a, b uint32) bool {
	x, y := s.Line(a), s.Line(b)
	return len(x) > 0 && len(y) > 0 && x[0].Number == y[0].Number
}

// Beginning reports whether a new history is being imported while main still belongs to another.
func (s *State) Beginning() bool { return s.Follow.Several && s.Phase() == Reimporting }

// Offspring lists a lineage and its descendants, by number.
func (s *State) Offspring(branch uint32) (list []uint32) {
	for _, b := range s.Branches { // a branch has a higher number than its parent
		if b.Number == branch || slices.Contains(list, b.Parent) {
			list = append(list, b.Number)
		}
	}
	return list
}

// several has each history say whose it is, before what is followed changes.
func (s *State) several() {
	s.Branches = slices.Clone(s.Branches)
	for i := range s.Branches {
		if b := &s.Branches[i]; b.Parent == 0 && b.System == nil {
			of := s.SystemOf(b.Number)
			b.System = &of
		}
	}
	s.Follow.Several = true
}

// newSystem is whose history begins with a new branch; nil: none does, or the cluster has only one.
func (s *State) newSystem(c *command.SetBranch, number uint32) *System {
	switch {
	case c.Parent != 0:
		return nil
	case c.System != nil: // of a cluster that is recovered
		s.Follow.Several = true
		return c.System
	case s.Follow.Several:
		return &System{SystemIdentifier: s.Follow.SystemIdentifier, Major: s.Follow.Major, WALSegmentSize: s.Follow.WALSegmentSize, Place: number}
	}
	return nil
}

// takeShards makes a node the one that has all shards of what is about to be imported.
func (s *State) takeShards(node string) {
	if HasHistory(s.Branches) {
		s.takeAll(node)
	} else {
		s.giveAll(node)
	}
}

func (s *State) beginHistory(c *command.BeginHistory) error {
	if err := cmp.Or(s.refuseRemoved(), s.CheckKind(c.Kind, false)); err != nil {
		return err
	}
	if err := s.succeed(c.Succession, c.Timeline); err != nil {
		return err
	}
	if err := s.checkReplaces(&c.Attach); err != nil {
		return err
	}
	switch {
	case c.Conninfo == "" || c.SystemIdentifier == 0 || c.Major == 0 || c.WALSegmentSize == 0:
		return refuse("a primary requires a connection string, a system identifier, a major version and a segment size")
	case c.Reason == "":
		return refuse("a new history requires a reason")
	case c.Epoch != s.Follow.Epoch:
		return refuse("the attached primary or lineage was changed concurrently")
	case c.Importer == "" && s.AllKnow(ReturnFormat):
		return s.returnTo(c)
	case s.Node(c.Importer) == nil:
		return refuse("node %s cannot take the base backup: it is not a member", c.Importer)
	}
	s.several()
	f := &s.Follow
	f.Timeline, f.Importer, f.Hole = c.Timeline, c.Importer, ""
	if main := s.Branch(0); main != nil && main.Imported {
		f.Hole = c.Reason
	}
	s.takeShards(c.Importer)
	s.setServer(&c.Attach)
	return nil
}

// Earlier returns the last lineage of a server's earlier history, or nil if there is none or it cannot continue on the
// timeline.
func (s *State) Earlier(system uint64, major pg.Major, timeline pg.TimelineID) *Branch {
	for i := range slices.Backward(s.Branches) {
		b := &s.Branches[i]
		if of := s.SystemOf(b.Number); !b.Imported || of.SystemIdentifier != system || of.Major != major {
			continue
		}
		if b.Dropped > 0 || s.Horizon(b.Number).Expired || b.Timeline != timeline || len(s.Offspring(b.Number)) > 1 {
			return nil
		}
		return b
	}
	return nil
}

// returnTo goes on with the history that a server had here before another one was followed.
func (s *State) returnTo(c *command.BeginHistory) error {
	b := s.Earlier(c.SystemIdentifier, c.Major, c.Timeline)
	if b == nil {
		return refuse("no history of system %d on timeline %d can be resumed", c.SystemIdentifier, c.Timeline)
	}
	s.several()
	if main := s.Branch(0); main != nil {
		main.Hole = c.Reason
	}
	b = s.Branch(b.Number)
	b.Hole, s.Main = "", b.Number
	f := &s.Follow
	f.Timeline, f.Importer, f.Hole = 0, "", ""
	s.setServer(&c.Attach)
	return nil
}

// endBeginning gives up a history whose base backup is not complete: what is followed next may be main again.
func (s *State) endBeginning() {
	if !s.Beginning() {
		return
	}
	of := s.SystemOf(s.Main)
	s.Follow.SystemIdentifier, s.Follow.Major, s.Follow.WALSegmentSize = of.SystemIdentifier, of.Major, of.WALSegmentSize
	s.Follow.Hole, s.Follow.Timeline = "", 0
}

func (s *State) dropHistory(c *command.DropHistory) error {
	b := s.Branch(c.Branch)
	if c.Branch == 0 || b == nil || s.Named.Number(c.Branch) != nil {
		return refuse("lineage %d does not exist", c.Branch)
	}
	marked := s.Offspring(c.Branch)
	if c.Undo { // with what it forked off: it is nothing without that
		for _, x := range s.Line(c.Branch) {
			marked = append(marked, x.Number)
		}
	} else if s.Follow.HasPrimary() && slices.Contains(marked, s.Main) {
		return refuse(`lineage %d is the attached branch or one of its ancestors; run "everpage detach" first`, c.Branch)
	} else if err := refuseNeeded(s, func(b uint32) bool { return slices.Contains(marked, b) }); err != nil {
		return refuse("cannot drop lineage %d, because %v", c.Branch, err)
	} else if err := RefuseMounted(s.Leases, func(l Lease) bool { return !c.Force && slices.ContainsFunc(marked, l.On) }); err != nil {
		return err
	}
	s.several()
	for i := range s.Branches {
		x := &s.Branches[i]
		switch {
		case !slices.Contains(marked, x.Number):
		case c.Undo:
			x.Dropped = 0
		case x.Dropped == 0:
			x.Dropped = 1
		}
	}
	return nil
}

// ageDropped counts an hour, and forgets what was deleted long enough ago.
func (s *State) ageDropped() {
	if s.Source.Removed > 0 {
		s.Source.Removed++
	}
	s.Branches = slices.Clone(s.Branches)
	var over []uint32
	for i := range s.Branches {
		b := &s.Branches[i]
		if b.Dropped > 0 {
			b.Dropped++
		}
		if expired(b.Dropped) || s.Source.Purging() {
			over = append(over, b.Number)
		}
	}
	if s.Source.Purging() && s.Source.ID == "" { // the default source stays, as it was before its first attach
		s.Source.Removed, s.Retention, s.RetentionBytes, s.Keep, s.Proofs, s.Follow.Primary = 0, 0, 0, command.Keep{}, nil, ""
		s.RetentionSet = false
	}
	if len(over) > 0 {
		forgetLineages(s, over)
	}
}

// forgetLineages removes lineages from the state, with everything that refers to them.
func forgetLineages(s *State, lineages []uint32) {
	gone := func(branch uint32) bool { return slices.Contains(lineages, branch) }
	s.Branches = slices.DeleteFunc(slices.Clone(s.Branches), func(b Branch) bool { return gone(b.Number) })
	s.Manifests = slices.DeleteFunc(slices.Clone(s.Manifests), func(m Manifest) bool { return gone(m.Branch) })
	s.Horizons = slices.DeleteFunc(slices.Clone(s.Horizons), func(h Horizon) bool { return gone(h.Branch) })
	s.Leases = slices.DeleteFunc(slices.Clone(s.Leases), func(l Lease) bool { return gone(l.Branch) })
	s.Restored = slices.DeleteFunc(slices.Clone(s.Restored), func(r Restored) bool { return gone(r.Branch) })
	s.Files = slices.DeleteFunc(slices.Clone(s.Files), func(v command.FilesVersion) bool { return gone(v.Branch) })
	s.Points = s.Points.without(func(p command.Point) bool { return gone(p.Branch) })
	s.forgetUnfinished()
	if gone(s.Main) {
		s.Main = 0
		s.Follow.SystemIdentifier, s.Follow.Major, s.Follow.WALSegmentSize = 0, 0, 0
	}
	s.Follow.Epoch++
}

// FollowedTimeline returns the oldest timeline that a server may be on to be followed; 0: any.
func (s *State) FollowedTimeline() pg.TimelineID {
	if s.Beginning() {
		return s.Follow.Timeline
	}
	if b := s.Branch(0); b != nil {
		return b.Timeline
	}
	return 0
}
