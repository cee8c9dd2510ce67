package backup

import (
	"fmt"
	"maps"
	"slices"

	"everpage/backup/archive"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file says which archived WAL a recovery reads, and how far that gets.

// Replay is the WAL that a recovery reads for one lineage.
type Replay struct {
	Branch   uint32 // 0 for a failover that the root predates
	Archive  archive.ID
	History  wal.History
	From, To pg.LSN // what it should have
	End      pg.LSN // of the gapless WAL from the segment of From on
}

// Gap returns a *WALGap if the replay stops early.
func (r Replay) Gap() error {
	if r.End >= r.To {
		return nil
	}
	size := r.Archive.SegmentSize
	segment := wal.Segment{Timeline: r.History.Timeline, Number: size.Number(r.End)}
	return &WALGap{Timeline: segment.Timeline, At: r.End, Segment: segment.Name(size)}
}

// WALGap is missing or corrupt WAL at which a replay stops.
type WALGap struct {
	Timeline pg.TimelineID
	At       pg.LSN
	Segment  string
}

func (g *WALGap) Error() string {
	return fmt.Sprintf("WAL is missing from %s on, in segment %s", g.At, g.Segment)
}

// WALEnd returns how far a lineage of the newest root can be replayed from an LSN.
func (c *Contents) WALEnd(branch uint32, from pg.LSN) (pg.LSN, error) {
	if len(c.Roots) == 0 {
		return from, nil
	}
	s, err := newSurvey(c)
	if err != nil {
		return 0, err
	}
	l := s.newest.record(branch)
	return s.extendToForks(l, max(from, s.archivedEnd(l, from))), nil
}

func (s *survey) indexWAL() {
	if s.Archived != nil {
		return
	}
	s.listedWAL = map[archive.ID]*archive.Inventory{}
	s.intactWAL = map[archive.ID]*archive.Inventory{}
	listed := slices.Sorted(maps.Keys(s.Objects))
	intact := slices.DeleteFunc(slices.Clone(listed), func(name string) bool { return slices.Contains(s.Damaged, name) })
	for _, id := range s.newest.Archives() {
		s.listedWAL[id] = archive.NewInventory(id, listed)
		s.intactWAL[id] = s.listedWAL[id]
		if len(intact) < len(listed) {
			s.intactWAL[id] = archive.NewInventory(id, intact)
		}
	}
}

// archivedEnd returns the end of a lineage's gapless WAL from the segment of an LSN on. It may lie before that LSN.
func (s *survey) archivedEnd(l BranchRecord, from pg.LSN) pg.LSN {
	if s.Archived != nil {
		return s.Archived(l, from)
	}
	inv := s.intactWAL[s.newest.SystemOf(l.Branch).ID]
	if inv == nil {
		return 0
	}
	return inv.End(s.histories[l.Branch], inv.ID.SegmentSize.Floor(from))
}

// hasWAL reports whether the archive has all WAL of a lineage between two LSNs.
func (s *survey) hasWAL(l BranchRecord, from, to pg.LSN) bool {
	return s.extendToForks(l, max(from, s.archivedEnd(l, from))) >= to
}

// extendToForks continues a lineage's WAL in the first segments of its children, which begin with a copy of it.
func (s *survey) extendToForks(l BranchRecord, end pg.LSN) pg.LSN {
	for _, child := range s.newest.Lines {
		if child.Parent == l.Branch && child.Begin == 0 && child.Fork > end {
			end = max(end, min(s.archivedEnd(child, end), child.Fork))
		}
	}
	return end
}

// promisedEnd returns where the WAL of a timeline should end. Only a copy knows if its last object is missing.
func (s *survey) promisedEnd(listed *archive.Inventory, tli pg.TimelineID) pg.LSN {
	if s.newest.IsCopy() {
		return s.newest.CopiedEnd(listed.ID, tli)
	}
	return listed.Last(tli)
}

// replay describes the WAL of a lineage after its layers, or after its fork if layers is 0.
func (s *survey) replay(l BranchRecord, layers pg.LSN, isMain bool) Replay {
	start := max(l.Fork, l.Begin)
	r := Replay{Branch: l.Branch, Archive: s.newest.SystemOf(l.Branch).ID, History: s.histories[l.Branch], From: max(layers, start)}
	r.To = r.From
	r.End = s.archivedEnd(l, r.From)
	listed := s.listedWAL[r.Archive]
	if listed != nil {
		r.To = max(r.To, s.promisedEnd(listed, l.Timeline))
		r.End = min(r.End, r.To)
	}
	// Main's layers never pass its archived WAL, so a listing that ends before them shows a loss.
	if !isMain || r.From == start || listed == nil {
		r.End = s.extendToForks(l, max(r.End, r.From))
	}
	for _, child := range s.newest.Lines {
		if child.Parent == l.Branch && child.Timeline == l.Timeline { // a repair has given it the later WAL
			r.To = min(r.To, max(r.From, child.Fork))
			r.End = min(r.End, max(r.From, child.Fork))
		}
	}
	return r
}

// unlistedFailovers returns the replays of the timelines that are in main's archive, but newer than the root.
func (s *survey) unlistedFailovers() (replays []Replay) {
	id := s.newest.SystemOf(s.newest.Main).ID
	listed := s.listedWAL[id]
	if listed == nil || len(s.newest.Lines) == 0 {
		return nil
	}
	for _, tli := range listed.Timelines() {
		known := slices.ContainsFunc(s.newest.Lines, func(l BranchRecord) bool {
			return s.newest.SystemOf(l.Branch).ID == id && (l.Timeline >= tli || slices.Contains(l.ExpiredTimelines, tli))
		})
		first, hasWAL := listed.First(tli)
		to := s.promisedEnd(listed, tli)
		if known || !hasWAL || to <= first {
			continue
		}
		history := wal.History{Timeline: tli}
		replays = append(replays, Replay{Archive: id, History: history, From: first, To: to, End: s.intactWAL[id].End(history, first)})
	}
	return replays
}
