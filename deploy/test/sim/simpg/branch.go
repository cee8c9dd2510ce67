package simpg

import (
	"slices"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file plays the server of a branch. Nodes never connect to that, so it only has to produce WAL.

// Epoch is what the server of a branch writes between a start and a stop.
type Epoch struct {
	Begin pg.LSN // of WAL: the segment after the base
	WAL   []byte // up to the end of Last
	Last  *Commit
}

// Branch plays commits on a timeline of their own. base is a commit of the server or of an earlier epoch. The server
// does not change.
func (s *Server) Branch(base *Commit, timeline pg.TimelineID, commits int) (*Epoch, error) {
	begin := segmentEnd(base.LSN)
	b := &Server{recording: s.recording, control: s.recording.Control, last: base}
	b.origins = slices.Clone(base.origins)
	b.ends = slices.Clone(base.ends)
	b.wal = walBuffer{
		position: position{end: begin},
		systemID: s.SystemID(),
		history:  wal.History{Timeline: timeline},
		segments: map[uint64][]byte{},
	}
	b.writeCheckpoint()
	for range commits {
		if _, err := b.playStep(); err != nil {
			return nil, err
		}
	}
	epoch := &Epoch{Begin: begin, Last: b.last}
	for at := begin; at < b.last.LSN; at = segmentEnd(at) {
		epoch.WAL = append(epoch.WAL, b.wal.read(at, min(segmentEnd(at), b.last.LSN))...)
	}
	return epoch, nil
}
