package simpg

import (
	"net"
	"os"
	"slices"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file has a server of "everpage primary", as its mount sees it. The nodes are the disk of its WAL, so a commit returns
// only once the mount has ended the flush.

// mounted is the state that only such a server has.
type mounted struct {
	connected func(client net.Addr)
	written   chan struct{}
	archived  pg.LSN
}

// Mount makes a server that has never run one of "everpage primary", which has no synchronous standbys. connected is called for
// each client, and must neither wait nor call the server's methods.
func (s *Server) Mount(connected func(client net.Addr)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mount = &mounted{connected: connected, written: make(chan struct{}, 1)}
	s.quorum = 0
	s.synchronous = nil
}

// Written receives once End has advanced.
func (s *Server) Written() <-chan struct{} { return s.mount.written }

// EndFlush lets the commits up to an LSN return. They name the nodes that have acknowledged it.
func (s *Server) EndFlush(lsn pg.LSN, nodes []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.waiting) > 0 && s.waiting[0].LSN <= lsn {
		s.waiting[0].standbys.Store(&nodes)
		s.waiting = s.waiting[1:]
	}
}

// SetArchived lets Checkpoint remove the segments that end before an LSN.
func (s *Server) SetArchived(lsn pg.LSN) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mount.archived = lsn
}

// History returns that of the current timeline.
func (s *Server) History() wal.History {
	s.mu.Lock()
	defer s.mu.Unlock()
	history := s.wal.history
	history.Parents = slices.Clone(history.Parents)
	return history
}

// ReadWAL implements wal.Source, also while the server is stopped. It fails with os.ErrNotExist for WAL that was removed.
func (s *Server) ReadWAL(p []byte, at pg.LSN) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case at < s.oldest:
		return 0, os.ErrNotExist
	case at >= s.wal.end:
		return 0, wal.ErrMore
	}
	to := min(at+pg.LSN(len(p)), s.wal.end, segmentEnd(at))
	return copy(p, s.wal.read(at, to)), nil
}

// Has reports whether the WAL at a position has not been removed.
func (s *Server) Has(at pg.LSN) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return at >= s.oldest
}
