package fsm

import (
	"slices"
	"strings"

	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
)

// A predecessor is a mounted primary that keeps its limit, and whose place the successor of a take-over has taken. It
// never fetches all pages, so its lease would not end by itself. The rules need only its report and the ancestry of main.

// IsPredecessor reports whether a lease is that of a predecessor. It pins its pages, but holds no later history.
func IsPredecessor(s *State, l Lease) bool { return isPredecessor(s, l.Mount.Mount, l.Branch) }

func isPredecessor(s *State, m command.Mount, base uint32) bool {
	return m.KeepsLimit && m.Role == command.MountPrimary && hasSuccessor(s, m.Timeline) && onFollowedSystem(s, base)
}

// hasSuccessor reports whether a complete take-over began a higher timeline in the ancestry of main.
func hasSuccessor(s *State, timeline pg.TimelineID) bool {
	if timeline == 0 || timeline >= s.TakeOvers.Timeline {
		return false
	}
	return slices.ContainsFunc(successorTimelines(s), func(begun pg.TimelineID) bool { return begun > timeline })
}

// IsReplaced reports whether a take-over has replaced the mounted primary of a system on a timeline. One that keeps its
// limit exists only to be followed. Any other may be an independent copy, so the nodes must have followed it once.
func IsReplaced(s *State, system uint64, timeline pg.TimelineID, keepsLimit bool) bool {
	if !hasSuccessor(s, timeline) || system != s.SystemOf(s.Main).SystemIdentifier {
		return false
	}
	wasFollowed := func(b Branch) bool { return b.Timeline == timeline && onFollowedSystem(s, b.Number) }
	return keepsLimit || slices.ContainsFunc(s.Branches, wasFollowed)
}

// OnFollowedTimeline reports whether a mount is a primary on the timeline of main. base is the lineage of its position.
func OnFollowedTimeline(s *State, m command.Mount, base uint32) bool {
	main := s.Branch(0)
	return main != nil && m.Role == command.MountPrimary && m.Timeline == main.Timeline && onFollowedSystem(s, base)
}

// HandedOver reports whether a mount is a predecessor that has nothing that main lacks, and therefore gets no lease. base
// is the lineage of its position.
func HandedOver(s *State, m command.Mount, base uint32) bool {
	if m.Shutdown == 0 || !isPredecessor(s, m, base) || (m.Mismatch != "" && s.SameHistory(base, s.Main)) {
		return false
	}
	for _, b := range s.Line(s.Main) {
		if b.Parent == 0 || b.Timeline == m.Timeline || s.Branch(b.Parent).Timeline != m.Timeline {
			continue
		}
		// More WAL after the checkpoint means that the server was started again after its report.
		return EndsWithCheckpoint(b.Fork, m.Shutdown) && slices.Contains(successorTimelines(s), b.Timeline)
	}
	return false
}

// NeverStarted reports whether a mount is the directory of a revoked take-over, and still has the checkpoint that its
// restore wrote. It has nothing of its own and is never followed, so it needs no lease.
func NeverStarted(s *State, m command.Mount) bool {
	if m.Role != command.MountPrimary || m.Shutdown == 0 {
		return false
	}
	return slices.ContainsFunc(s.Restored, func(r Restored) bool {
		begin := max(r.Fork, r.Begin) // a server's first checkpoint follows that of the restore
		isFirst := m.Shutdown >= begin && m.Shutdown-begin <= wal.LongPageHeaderSize
		return r.Timeline == m.Timeline && isFirst && slices.Contains(s.TakeOvers.Revoked, takeOverIn(r.Purpose))
	})
}

// IsReplacedServer reports whether a take-over has replaced the server that had some slots.
func IsReplacedServer(s *State, server command.SlotServer) bool {
	isOurs := server.Source == s.SourceName() && server.SystemIdentifier == s.SystemOf(s.Main).SystemIdentifier
	return isOurs && hasSuccessor(s, server.Timeline)
}

// maxCheckpointBytes bounds the WAL of a checkpoint record, with a page header.
const maxCheckpointBytes = 256

// EndsWithCheckpoint reports whether WAL ends right after the checkpoint record that begins at an LSN.
func EndsWithCheckpoint(end, checkpoint pg.LSN) bool {
	return checkpoint < end && end-checkpoint <= maxCheckpointBytes
}

// releaseHandedOver ends the leases of the predecessors that reported their shutdown before the take-over was complete.
func releaseHandedOver(s *State) {
	s.Leases = slices.DeleteFunc(slices.Clone(s.Leases), func(l Lease) bool { return HandedOver(s, l.Mount.Mount, l.Branch) })
}

// onFollowedSystem reports whether a lineage belongs to any history of the system of main.
func onFollowedSystem(s *State, branch uint32) bool {
	return s.SystemOf(branch).SystemIdentifier == s.SystemOf(s.Main).SystemIdentifier
}

// successorTimelines returns the timelines in the ancestry of main that complete take-overs have begun.
func successorTimelines(s *State) (timelines []pg.TimelineID) {
	main := s.Branch(0)
	if main == nil {
		return nil
	}
	history, err := wal.ParseHistory(main.Timeline, main.History)
	if err != nil { // only if it has none
		return nil
	}
	begun := history.Timeline
	for _, left := range slices.Backward(history.Parents) {
		if slices.Contains(s.TakeOvers.Followed, takeOverIn(left.Reason)) {
			timelines = append(timelines, begun)
		}
		begun = left.Timeline
	}
	return timelines
}

// takeOverIn returns the ID of a take-over with which the reason for a timeline ends, or "": see datadir.Purpose.
func takeOverIn(reason string) string {
	_, id, _ := strings.CutLast(reason, "take-over ")
	return id
}
