package simpg

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file finds past states of a server, and makes the server of a restored data directory.

// Restore is the state of a server at a position in its WAL.
type Restore struct {
	Last *Commit

	origin *Server
	wal    walBuffer
}

// Fork returns the end of the restore's WAL.
func (r *Restore) Fork() pg.LSN { return r.wal.end }

func (s *Server) snapshot() Restore { return Restore{Last: s.last, origin: s, wal: s.wal.clone()} }

func (w *walBuffer) clone() walBuffer {
	copied := *w
	copied.history.Parents = slices.Clone(w.history.Parents)
	copied.segments = map[uint64][]byte{}
	for number, segment := range w.segments {
		copied.segments[number] = bytes.Clone(segment)
	}
	return copied
}

// Wrote reports whether the server is on a timeline, or has left it in a failover.
func (s *Server) Wrote(timeline pg.TimelineID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, left := s.left[timeline]
	return left || timeline == s.wal.history.Timeline
}

// RestoreAt returns the state at the end of a tail, on a timeline that the server wrote. Transactions cannot abort, so
// the records of an unfinished step are left out.
func (s *Server) RestoreAt(timeline pg.TimelineID, tail *wal.Tail) (*Restore, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r, left := s.left[timeline]
	if !left {
		r = s.snapshot()
	}
	if tail.End > r.wal.end {
		return nil, fmt.Errorf("timeline %d ends at %s, before %s", timeline, r.wal.end, tail.End)
	}
	r.wal.position = position{end: tail.End, previous: tail.Last}
	for ; r.Last.LSN > r.wal.end; r.Last = r.Last.Parent {
		if r.Last.before.end < r.wal.end {
			r.wal.position = r.Last.before
		}
	}
	return &r, nil
}

// NewServer returns a stopped server that continues on a new timeline. It has the settings of the original, no slots,
// and only the last segment of the WAL. o.SystemID is ignored.
func (r *Restore) NewServer(address string, timeline pg.TimelineID, reason string, o Options) *Server {
	old := r.origin
	old.mu.Lock()
	defer old.mu.Unlock()
	s := &Server{
		recording: old.recording, control: old.control, quorum: old.quorum, synchronous: old.synchronous,
		address: address, onFlush: o.Flushed, onReport: o.Reported, slots: map[string]*slot{}, left: map[pg.TimelineID]Restore{},
		wal: r.wal.clone(), oldest: segmentSize.Floor(r.wal.end), last: r.Last,
	}
	s.beginTimeline(timeline, reason)
	return s
}

// StatesAt returns, for each timeline of the server on which an LSN lies between two steps, the commit before it.
func (s *Server) StatesAt(lsn pg.LSN) (commits []*Commit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, timeline := range append(slices.Collect(maps.Values(s.left)), Restore{Last: s.last, wal: s.wal}) {
		c, until := timeline.Last, timeline.wal.end
		for c != nil && c.LSN > lsn {
			c, until = c.Parent, c.before.end
		}
		if c != nil && lsn <= until {
			commits = append(commits, c)
		}
	}
	return commits
}
