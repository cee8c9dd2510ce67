package fsm

import (
	"slices"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Line lists a branch and those that it descends from, the oldest first; 0 is main.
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

// MainBranch is the number of the branch that the alias main names, 0 if there is none yet.
func (s *State) MainBranch() uint32 {
	if b := s.Branch(0); b != nil {
		return b.Number
	}
	return 0
}

// OnTimeline finds the newest branch with a timeline that is of the same history as a branch; nil if there is none.
func (s *State) OnTimeline(branch uint32, tli pg.TimelineID) (found *Branch) {
	of := s.Branch(branch)
	for i := range s.Branches {
		if b := &s.Branches[i]; of != nil && b.Timeline == tli && s.SameHistory(b.Number, of.Number) {
			found = b
		}
	}
	return found
}

// MainLeft tells where main left a branch that it descends from. What lies beyond is on that branch only, unless main has read the same WAL again.
func (s *State) MainLeft(branch uint32) (at pg.LSN, left bool) {
	for _, b := range s.Line(s.Main) {
		if b.Parent == branch {
			return b.Fork, true
		}
	}
	return 0, false
}

// ReadAgain tells whether main, or a branch that it descends from, has read a branch's WAL again from where it forked off.
func (s *State) ReadAgain(branch uint32) bool {
	for _, b := range s.Line(s.Main) {
		if parent := s.Branch(b.Parent); b.Parent == branch && parent != nil {
			return parent.Timeline == b.Timeline
		}
	}
	return false
}

// SameOnMain tells whether main has a branch's versions at an LSN: it is that branch, or forked off it later.
func (s *State) SameOnMain(branch uint32, at pg.LSN) bool {
	if branch == s.Main {
		return true
	}
	fork, left := s.MainLeft(branch)
	return left && at != 0 && at <= fork
}

// BranchesAnd lists the branches that the cluster knows and those that a node has. The node need not have all of them yet, nor has the object store what the cluster
// dropped.
func (s *State) BranchesAnd(here []uint32) []uint32 {
	all := slices.Clone(here)
	for _, b := range s.Branches {
		all = append(all, b.Number)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// BackedUp is up to where the object store has all of a branch; any tells whether it has something of it.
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
