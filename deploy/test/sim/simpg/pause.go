package simpg

import (
	"slices"
	"time"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file has what "everpage primary" does to a server: it pauses it, and shuts it down cleanly.

// Pause stops all processes of the server. It still accepts connections, as the kernel would.
func (s *Server) Pause() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.continued == nil {
		s.continued = make(chan struct{})
	}
}

// Continue reverts Pause.
func (s *Server) Continue() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.continued != nil {
		close(s.continued)
		s.continued = nil
	}
}

// writesWAL reports whether the server is neither stopped nor paused.
func (s *Server) writesWAL() bool { return !s.stopped() && s.continued == nil }

// awaitContinue returns once the server is not paused, or the session has ended. It takes the server's lock.
func (c *session) awaitContinue() {
	c.server.mu.Lock()
	continued := c.server.continued
	c.server.mu.Unlock()
	if continued == nil {
		return
	}
	select {
	case <-continued:
	case <-c.ended:
	}
}

// BeginShutdown disconnects all clients but the standbys, and returns the shutdown checkpoint that it writes. The caller
// stops the server once the nodes have that. The result is 0 if the server is stopped.
func (s *Server) BeginShutdown() pg.LSN {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.stopped() {
		return 0
	}
	s.closeListener()
	s.waiting = nil
	for _, c := range slices.Clone(s.sessions) {
		if !c.isStandby() {
			c.end()
		}
	}
	checkpoint := &s.control.Copy
	checkpoint.Redo = s.wal.next()
	checkpoint.NextXID = pg.FullTransactionID(s.last.XID + 1)
	checkpoint.OldestActiveXID = 0
	checkpoint.Time = time.Now().Unix()
	s.control.CheckPoint = checkpoint.Redo
	s.wal.add(wal.RmXLOG, xlogCheckpointShutdown, checkpoint.Encode(major))
	s.wakeSenders()
	return s.control.CheckPoint
}

// IsDelivered reports whether all connected standbys have flushed all WAL.
func (s *Server) IsDelivered() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return !slices.ContainsFunc(s.sessions, func(c *session) bool { return c.flushed < s.wal.end })
}
