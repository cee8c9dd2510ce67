package sim

// This file has the servers of a source: its primary, those that have been replaced, and successors.

import (
	"slices"
	"sync"
	"sync/atomic"

	"everpage/deploy/test/sim/simpg"
	"everpage/wal/pg"
)

const serverPort = ":41432"

// server is a simulated primary on a host. Only the script's goroutine starts and stops it.
type server struct {
	*simpg.Server
	ip       string
	conninfo string // with which it is attached
	running  bool

	followed atomic.Bool // a node has acknowledged its own WAL, or the cluster has said that it follows it
	impostor atomic.Bool // its timeline ID is not unique, so the ledger must not know its commits
}

// servers lists all that a source has had. The ledger tells commits apart by their timelines, so each gets its own ID.
type servers struct {
	mu       sync.Mutex
	list     []*server
	timeline pg.TimelineID // the highest in use
}

func (s *servers) add(added *server) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list = append(s.list, added)
}

func (s *servers) all() []*server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.list)
}

// writerOf returns the server that wrote a timeline, or nil.
func (s *servers) writerOf(timeline pg.TimelineID) *server {
	for _, candidate := range slices.Backward(s.all()) {
		if candidate.Wrote(timeline) {
			return candidate
		}
	}
	return nil
}

func (s *servers) nextTimeline() pg.TimelineID {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.timeline++
	return s.timeline
}

// claimTimeline reports whether a timeline is above all that are in use.
func (s *servers) claimTimeline(timeline pg.TimelineID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	free := timeline > s.timeline
	s.timeline = max(s.timeline, timeline)
	return free
}

func (p *server) stop() {
	p.Stop()
	p.running = false
}

// primary returns the first server, or the last successor that is known to have been followed.
func (s *source) primary() *server { return s.current.Load() }

// start starts a server, in place of any other at its address.
func (s *source) start(p *server) {
	if p.running {
		return
	}
	for _, other := range s.servers.all() {
		if other.ip == p.ip {
			other.stop()
		}
	}
	s.w.must(p.Restart(s.w.network.Host(p.ip)))
	p.running = true
}

func (s *source) stopOtherServers() {
	if s.managed != nil { // their agents must do that
		return
	}
	for _, p := range s.servers.all() {
		if p != s.primary() {
			p.stop()
		}
	}
}
