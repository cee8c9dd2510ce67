package simpg

import (
	"cmp"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"everpage/wal"
	"everpage/wal/pg"
)

// This file has a server's state, and starts and stops it.

// Network is where a server listens. Closing its listeners and connections must not wait.
type Network interface {
	Listen(network, address string) (net.Listener, error)
}

// Options configure a server.
type Options struct {
	SystemID uint64 // 0 selects a fixed default

	// Flushed, if set, is called when a standby reports that it has flushed a commit which it was sent, whether or not
	// it is synchronous. A new stream may repeat commits. It must neither wait nor call the server's methods.
	Flushed func(standby string, c *Commit)
	// Reported, if set, is called with each flush position that a standby reports. The same restrictions apply.
	Reported func(flushed pg.LSN)
}

const defaultSystemID = 7_000_000_000_000_000_001

// Server is a simulated primary. Its methods are safe for concurrent use, and never wait.
type Server struct {
	recording *Recording
	address   string
	onFlush   func(standby string, c *Commit)
	onReport  func(flushed pg.LSN)

	// mu guards the rest, and is never held during a read or write. Unexported methods need it unless they take it.
	mu        sync.Mutex
	listener  net.Listener  // nil while stopped
	continued chan struct{} // nil unless it is paused
	started   time.Time
	loaded    time.Time // when the configuration was last loaded
	sessions  []*session
	lastPID   int
	slots     map[string]*slot
	unknown   []string

	wal       walBuffer
	oldest    pg.LSN // the WAL before it counts as removed
	control   pg.ControlFile
	backupEnd pg.LSN  // of the last base backup on this timeline
	backedUp  *Commit // the state that it has; nil if none was sent
	last      *Commit
	origins   []string // as in Commit
	ends      []pg.LSN
	left      map[pg.TimelineID]Restore // the timelines that failovers have ended, with their lost tails

	quorum      int
	synchronous []string
	waiting     []*Commit // not yet acknowledged, oldest first

	mount *mounted // nil unless "everpage primary" runs it
}

// Start starts a server at step 0. The caller must stop it. Commit 0 lies at the end of a base backup, so it is readable
// on a node that imports the server before it writes more WAL.
func Start(r *Recording, network Network, address string, o Options) (*Server, error) {
	s := &Server{recording: r, address: address, onFlush: o.Flushed, onReport: o.Reported, slots: map[string]*slot{}, control: r.Control}
	s.left = map[pg.TimelineID]Restore{}
	s.control.SystemID = cmp.Or(o.SystemID, defaultSystemID)
	s.oldest = segmentEnd(r.Ends[0]) // beyond the LSNs of the pages of step 0
	s.wal = walBuffer{
		position: position{end: s.oldest, previous: r.Control.CheckPoint},
		systemID: s.control.SystemID,
		history:  wal.History{Timeline: 1},
		segments: map[uint64][]byte{},
	}
	s.last = s.beginCommit()
	s.writeBackupRecords()
	s.last.LSN = s.backupEnd
	s.last.standbys.Store(new([]string))
	if err := s.Restart(network); err != nil {
		return nil, err
	}
	return s, nil
}

// Restart starts the server again, after stopping it if it runs.
func (s *Server) Restart(network Network) error {
	s.Stop()
	listener, err := network.Listen("tcp", s.address)
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.listener = listener
	s.noteStart()
	go s.accept(listener)
	return nil
}

// noteStart sets the time of the start. Nodes tell servers apart by it, so it changes even if the clock has not.
func (s *Server) noteStart() {
	if now := time.Now().Truncate(time.Microsecond); now.After(s.started) {
		s.started = now
	} else {
		s.started = s.started.Add(time.Microsecond)
	}
	s.loaded = s.started
}

// Stop closes the listener and all connections, if the server runs.
func (s *Server) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closeListener()
	s.endSessions()
}

func (s *Server) closeListener() {
	if !s.stopped() {
		s.listener.Close()
		s.listener = nil
	}
}

func (s *Server) stopped() bool { return s.listener == nil }

// endSessions disconnects all clients, including those whose commits are waiting.
func (s *Server) endSessions() {
	for len(s.sessions) > 0 {
		s.sessions[0].end()
	}
	s.waiting = nil
}

func (s *Server) accept(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		s.mu.Lock()
		if s.mount != nil {
			s.mount.connected(conn.RemoteAddr())
		}
		if s.listener == listener {
			go s.newSession(conn).run()
		} else {
			conn.Close()
		}
		s.mu.Unlock()
	}
}

// Conninfo returns the connection string for attaching the server.
func (s *Server) Conninfo() string { return conninfo(s.address) }

// Conninfo returns a connection string for the servers at some addresses.
func Conninfo(addresses ...string) string { return conninfo(strings.Join(addresses, ",")) }

func conninfo(address string) string {
	return "postgres://postgres@" + address + "/" + database + "?sslmode=disable"
}

// SystemID returns the system identifier.
func (s *Server) SystemID() uint64 { return s.wal.systemID }

// Timeline returns the current timeline.
func (s *Server) Timeline() pg.TimelineID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wal.history.Timeline
}

// End returns the end of the WAL. No page changes between the last commit and there.
func (s *Server) End() pg.LSN {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wal.end
}

// SegmentsAfter returns how many segments with WAL follow the one that has a name.
func (s *Server) SegmentsAfter(name string) (int, error) {
	segment, err := wal.ParseSegmentName(name, segmentSize)
	if err != nil {
		return 0, err
	}
	return int(segmentSize.Number(s.End()-1)) - int(segment.Number), nil
}

// Last returns the last commit of the current history.
func (s *Server) Last() *Commit {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.last
}

// Unknown returns the requests that the server could not answer. A simulation is not valid if there are any.
func (s *Server) Unknown() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.unknown)
}

// refuseUnknown adds a request to Unknown, and returns the error for its client.
func (s *Server) refuseUnknown(request string) error {
	if !slices.Contains(s.unknown, request) {
		s.unknown = append(s.unknown, request)
	}
	return sqlError(codeInternal, "the simulated primary cannot answer: %s", request)
}
