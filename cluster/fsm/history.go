package fsm

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
)

func (s *State) attach(c *command.Attach) error {
	if err := cmp.Or(s.refuseRemoved(), s.CheckKind(c.Kind, true), s.checkReplaces(c)); err != nil {
		return err
	}
	f := s.Follow
	switch {
	case c.Conninfo == "" || c.SystemIdentifier == 0 || c.Major == 0 || c.WALSegmentSize == 0:
		return refuse("a primary requires a connection string, a system identifier, a major version and a segment size")
	case f.SystemIdentifier != 0 && f.SystemIdentifier != c.SystemIdentifier:
		return refuse("the server is not the database system that was attached before: "+
			`this cluster holds the history of system %d, but the server is system %d; "everpage detach" removes it`,
			f.SystemIdentifier, c.SystemIdentifier)
	case f.Major != 0 && f.Major != c.Major:
		return refuse("this cluster holds the history of PostgreSQL %d, but the server is PostgreSQL %d", f.Major, c.Major)
	case c.Deferred:
		return s.deferServer(c)
	case s.Branch(0) != nil && s.Branch(0).Dropped > 0:
		return refuse(`lineage %d was dropped; run "everpage history undrop %d" to restore it`, s.Main, s.Main)
	case f.Conninfo == c.Conninfo && f.Kind == c.Kind:
		return nil // the same words may be said twice
	}
	if s.Branch(0) == nil || !s.Branch(0).Imported {
		if s.Node(c.Importer) == nil {
			return refuse("node %s cannot take the base backup: it is not a member", c.Importer)
		}
		s.Follow.Importer = c.Importer
		s.takeShards(c.Importer)
	}
	s.setServer(c)
	return nil
}

// useSlots takes over what is said of the slots on a primary that is followed from now on.
func (s *State) useSlots(c *command.Attach) {
	s.Left = slices.DeleteFunc(slices.Clone(s.Left), func(l LeftSlot) bool { return slices.Contains(c.Slots, l.Slot) || slices.Contains(c.Former, l.Slot) })
	for _, slot := range c.Former {
		s.Left = append(s.Left, LeftSlot{Slot: slot, Conninfo: c.Conninfo, Primary: c.Primary, Former: true})
	}
}

func (s *State) detach(c *command.Detach) error {
	if !s.Follow.HasPrimary() {
		return refuse("no primary is attached")
	}
	if err := s.checkCreator(c.Tenure); err != nil {
		return err
	}
	for _, slot := range c.Slots {
		leaveSlot(s, slot)
	}
	s.endBeginning()
	s.Follow.Conninfo, s.Follow.Sender, s.Follow.Importer = "", "", ""
	s.Primary.Recovery = nil
	s.Follow.Epoch++
	return nil
}

func (s *State) takeImport(c *command.TakeImport) error {
	switch {
	case s.Follow.Conninfo == "":
		return refuse("no primary is attached")
	case s.Follow.Importer != c.From:
		return refuse("the import is no longer assigned to that node")
	case s.Branch(0) != nil && s.Branch(0).Imported && c.From == "" && s.Follow.Hole == "":
		return refuse("the import is already complete")
	case s.Node(c.Importer) == nil:
		return refuse("node %s is not a member", c.Importer)
	}
	s.Follow.Importer = c.Importer
	s.Follow.Epoch++
	s.takeShards(c.Importer)
	return nil
}

// setHole says that main can't go on, and who imports anew.
func (s *State) setHole(c *command.SetHole) error {
	if c.Importer == "" {
		s.Follow.Hole = c.Hole
		return nil
	}
	main := s.Branch(0)
	switch {
	case s.Follow.Conninfo == "":
		return refuse("no primary is attached")
	case c.Hole == "":
		return refuse("a new import requires a reason")
	case main == nil || main.Number != c.Branch || !main.Imported:
		return refuse("main is no longer lineage %d, or its base backup is not complete", c.Branch)
	case s.Follow.Importer != "":
		return refuse("a base backup is already in progress")
	case s.Node(c.Importer) == nil:
		return refuse("node %s is not a member", c.Importer)
	}
	s.Follow.Hole, s.Follow.Importer = c.Hole, c.Importer
	s.Follow.Epoch++
	s.takeAll(c.Importer)
	return nil
}

// setBranch answers the branch's number.
func (s *State) setBranch(c *command.SetBranch) (any, error) {
	if c.Timeline == 0 {
		return nil, refuse("a lineage requires a timeline")
	}
	number := cmp.Or(c.Number, s.NextBranch)
	s.Branches = slices.Clone(s.Branches)
	i := slices.IndexFunc(s.Branches, func(b Branch) bool { return b.Number == number })
	if i < 0 {
		if err := checkNewBranch(s, c, number); err != nil {
			return nil, err
		}
		if c.Parent != 0 && s.Branch(c.Parent) == nil {
			return nil, refuse("the parent of lineage %d, lineage %d, does not exist", c.Number, c.Parent)
		}
		if err := s.forkable(c.Parent, c.Fork); err != nil {
			return nil, err
		}
		kept := slices.DeleteFunc(s.Branches, func(b Branch) bool { return b.Parent == 0 && !b.Imported })
		s.Branches = append(kept, Branch{Number: number, Parent: c.Parent, Fork: c.Fork, System: s.newSystem(c, number), ExpiredTimelines: c.ExpiredTimelines})
		s.NextBranch = max(s.NextBranch, number+1, c.NextBranch)
		i = len(s.Branches) - 1
	} else if s.Branches[i].Parent != c.Parent || s.Branches[i].Fork != c.Fork {
		return nil, refuse("lineage %d already exists with a different parent or fork point", number)
	}
	if err := parses(c.Timeline, c.History); err != nil {
		return nil, err
	}
	b := &s.Branches[i]
	if c.Importer != "" && !b.Imported && s.Follow.Importer != c.Importer {
		return nil, refuse("the import is no longer assigned to that node")
	}
	b.Timeline, b.History, b.Start, b.Imported, b.Importer = c.Timeline, c.History, c.Start, c.Imported, c.Importer
	b.Begin = c.Begin
	s.setKind(cmp.Or(c.Kind, s.Follow.Kind))
	s.forgetUnfinished()
	s.raiseTimeline(c.Timeline)
	s.NextTimeline = max(s.NextTimeline, c.NextTimeline)
	if old := s.Branch(0); c.Main && c.Imported && old != nil && old.Number != number && old.Imported && s.Follow.Hole != "" {
		old.Hole = fmt.Sprintf("%s; lineage %d begins with a base backup at %s", s.Follow.Hole, number, c.Start)
	}
	if c.Main {
		s.Main = number
	}
	if c.Imported {
		s.Follow.Importer, s.Follow.Hole, s.Follow.Timeline = "", "", 0
	}
	s.Follow.Epoch++
	return number, nil
}

// checkNewBranch refuses a number that a new branch cannot have.
func checkNewBranch(s *State, c *command.SetBranch, number uint32) error {
	switch {
	case number == math.MaxUint32:
		return refuse("lineage numbers are exhausted")
	case number == s.NextBranch, c.Imported && number > s.NextBranch: // history that is recovered keeps its numbers
		return nil
	case !c.Imported || number >= c.NextBranch:
		return refuse("invalid lineage number %d: the next number is %d", number, s.NextBranch)
	case len(s.Branches) > 0 && s.Branches[len(s.Branches)-1].Number > number:
		return refuse("invalid lineage number %d: the lineages of a source must be recovered in order", number)
	}
	for _, other := range s.Views() {
		if other.Branch(number) != nil {
			return refuse("lineage %d belongs to source %q", number, other.SourceName())
		}
	}
	return nil
}

// forkBranch returns the number of the lineage that continues where the parent's timeline was left. A lineage on the same
// timeline replaces its parent: a release with better redo replays the WAL again from the fork.
func (s *State) forkBranch(c *command.ForkBranch) (any, error) {
	parent := s.Branch(c.Parent)
	if c.Parent == 0 || parent == nil {
		return nil, refuse("lineage %d does not exist", c.Parent)
	}
	for _, b := range s.Branches {
		if b.Parent == c.Parent && b.Fork == c.Fork && b.Timeline == c.Timeline {
			return b.Number, nil // said twice, or by another node
		}
	}
	if err := s.succeed(c.Succession, c.Timeline); err != nil {
		return nil, err
	}
	restored, isCopy := s.Copy(c.Timeline, c.Parent, c.Fork)
	switch {
	case s.Main != c.Parent && s.Keeper(s.Main, c.Fork) != c.Parent && !isCopy:
		return nil, refuse("main is now lineage %d, not %d", s.Main, c.Parent)
	case isCopy && restored.Changed:
		return nil, refuse("the server was restored with relations left out, so it requires a new base backup")
	case !parent.Imported:
		return nil, refuse("the base backup of lineage %d is not complete", c.Parent)
	case c.Timeline < parent.Timeline || (c.Timeline == parent.Timeline && !slices.Equal(c.History, parent.History)):
		return nil, refuse("timeline %d does not follow timeline %d of lineage %d", c.Timeline, parent.Timeline, c.Parent)
	case c.Fork < parent.Start || c.Fork < parent.Fork:
		return nil, refuse("timeline %d ended at %s, before lineage %d starts at %s", parent.Timeline, c.Fork, c.Parent, max(parent.Start, parent.Fork))
	case s.NextBranch == math.MaxUint32:
		return nil, refuse("lineage numbers are exhausted")
	case len(c.History) == 0 && c.Timeline > parent.Timeline:
		return nil, refuse("timeline %d has no history", c.Timeline)
	}
	if h := s.Horizon(c.Parent); h.Excludes(c.Fork) {
		return nil, refuse("timeline %d ended at %s, below the horizon of lineage %d, which is planned at %s; "+
			`run "everpage attach CONNINFO --new-history" to start a new history and keep the current one`, parent.Timeline, c.Fork, c.Parent, h.Planned)
	}
	if err := parses(c.Timeline, c.History); err != nil {
		return nil, err
	}
	b := Branch{
		Number:   s.NextBranch,
		Parent:   c.Parent,
		Fork:     c.Fork,
		Timeline: c.Timeline,
		History:  c.History,
		Start:    parent.Start,
		Imported: true,
		Importer: parent.Importer,
	}
	if isCopy {
		b.Begin = restored.Begin
		s.followed(restored)
	}
	if b.Timeline == parent.Timeline {
		s.Points = s.Points.reread(b)
	}
	s.Branches = append(slices.Clone(s.Branches), b)
	s.NextBranch++
	s.Main = b.Number
	s.moveServer(c.Server)
	releaseHandedOver(s)
	s.raiseTimeline(c.Timeline)
	s.Follow.Epoch++
	return b.Number, nil
}

// parses refuses a branch that no node could follow for want of a history that it can read.
func parses(tli pg.TimelineID, history []byte) error {
	if len(history) == 0 {
		return nil
	}
	if _, err := wal.ParseHistory(tli, history); err != nil {
		return never("%v", err)
	}
	return nil
}

// dropBranches keeps timeline and branch numbers: they are never given again.
func (s *State) dropBranches() error {
	if s.Follow.HasPrimary() {
		return refuse("a primary is still attached")
	}
	s.Named, s.Branches, s.Main, s.Manifests, s.Horizons, s.Leases, s.Inventory, s.Restored, s.Files, s.Points = nil, nil, 0, nil, nil, nil, nil, nil, nil, nil
	s.Follow = Follow{Epoch: s.Follow.Epoch + 1, Several: s.Follow.Several}
	// Nobody has anything now: joining replicas have nothing left to get.
	s.Map = slices.Clone(s.Map)
	for i := range s.Map {
		a := &s.Map[i]
		a.Replicas = slices.Clone(a.Replicas)
		a.Epoch++
		for j := range a.Replicas {
			a.Replicas[j].Role = full
		}
	}
	s.Chunks = nil
	s.MapEpoch++
	return nil
}

func (s *State) setManifest(c *command.SetManifest) error {
	if s.Branch(c.Branch) == nil || c.Branch == 0 {
		return refuse("lineage %d does not exist", c.Branch)
	}
	if int(c.Shard) < len(s.Map) {
		if have := s.Map[c.Shard].Epoch; have != c.Epoch {
			return refuse("shard %d has epoch %d, but the manifest was written in epoch %d", c.Shard, have, c.Epoch)
		}
	}
	old, _ := s.Manifest(c.Branch, c.Shard)
	if old.Name == c.New {
		return nil // said twice
	}
	if old.Name != c.Old {
		return refuse("the manifest of shard %d is %q, not %q", c.Shard, old.Name, c.Old)
	}
	if c.LSN < old.LSN {
		return refuse("the manifest of shard %d already extends to %s, the new one only to %s", c.Shard, old.LSN, c.LSN)
	}
	if c.OldestUS != 0 && c.OldestUS < s.CollectedUS {
		return refuse("the upload of shard %d took so long that garbage collection may have deleted its objects: "+
			"the first was written at %s, and objects older than %s are eligible for deletion",
			c.Shard, time.UnixMicro(c.OldestUS).UTC().Format(time.RFC3339), time.UnixMicro(s.CollectedUS).UTC().Format(time.RFC3339))
	}
	s.Manifests = slices.DeleteFunc(slices.Clone(s.Manifests), func(m Manifest) bool { return m.Branch == c.Branch && m.Shard == c.Shard })
	s.Manifests = append(s.Manifests, Manifest{c.Branch, c.Shard, c.New, c.LSN, c.Epoch})
	slices.SortFunc(s.Manifests, func(a, b Manifest) int {
		return cmp.Or(cmp.Compare(a.Branch, b.Branch), cmp.Compare(a.Shard, b.Shard))
	})
	return nil
}
