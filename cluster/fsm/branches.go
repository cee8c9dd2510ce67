package fsm

import (
	"slices"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Line returns the ancestry of a lineage (0 for main), oldest first and including itself.
func (s *State) Line(branch uint32) []*Branch {
	var line []*Branch
	for b := s.Branch(branch); b != nil && len(line) <= len(s.Branches)+len(s.Named); b = s.Branch(b.Parent) {
		line = append(line, b)
		if b.Parent == 0 {
			break
		}
	}
	slices.Reverse(line)
	return line
}

// MainBranch returns the number of the main lineage, or 0 if there is none yet.
func (s *State) MainBranch() uint32 {
	if b := s.Branch(0); b != nil {
		return b.Number
	}
	return 0
}

// OnTimeline returns the newest lineage on timeline tli in the same history as the given one, or nil.
func (s *State) OnTimeline(branch uint32, tli pg.TimelineID) (found *Branch) {
	of := s.Branch(branch)
	for i := range s.Branches {
		if b := &s.Branches[i]; of != nil && b.Timeline == tli && s.SameHistory(b.Number, of.Number) {
			found = b
		}
	}
	return found
}

// MainLeft returns the LSN at which main's ancestry forks from a lineage. Later WAL belongs to that lineage only,
// unless main ingested it again.
func (s *State) MainLeft(branch uint32) (at pg.LSN, left bool) {
	for _, b := range s.Line(s.Main) {
		if b.Parent == branch {
			return b.Fork, true
		}
	}
	return 0, false
}

// ReadAgain reports whether main or one of its ancestors forked from a lineage to ingest the same WAL again.
func (s *State) ReadAgain(branch uint32) bool {
	for _, b := range s.Line(s.Main) {
		if parent := s.Branch(b.Parent); b.Parent == branch && parent != nil {
			return parent.Timeline == b.Timeline
		}
	}
	return false
}

// SameOnMain reports whether main has a lineage's versions at an LSN: it is that lineage, or forked off it later.
func (s *State) SameOnMain(branch uint32, at pg.LSN) bool {
	if branch == s.Main {
		return true
	}
	fork, left := s.MainLeft(branch)
	return left && at != 0 && at <= fork
}

// BranchesAnd returns the sorted union of the cluster's lineages and those in here, which a node has. The node may lack
// new ones, and may still have some that were dropped from the cluster and the object store.
func (s *State) BranchesAnd(here []uint32) []uint32 {
	all := slices.Clone(here)
	for _, b := range s.Branches {
		all = append(all, b.Number)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// BackedUp returns the LSN up to which a lineage is completely backed up, and whether any part of it is.
func (s *State) BackedUp(branch uint32) (at pg.LSN, any bool) {
	have := map[placement.Shard]pg.LSN{}
	for _, m := range s.Manifests {
		if m.Branch == branch {
			have[m.Shard] = m.LSN
		}
	}
	at = have[placement.Metadata]
	for shard := range placement.Shard(s.Shards) {
		at = min(at, have[shard])
	}
	return at, len(have) > 0
}
