package sim

// This file has the server that a copy of "everpage primary" supervises.

import (
	"context"
	"sync"
	"time"

	"everpage/wal/pg"
)

// safeLateness is within the margin that the primary lock leaves for clocks.
const safeLateness = time.Second

// serverPhase is how far a server has come.
type serverPhase int

const (
	serverStarting serverPhase = iota // the nodes lack the WAL that it has found, so it admits no client
	serverServing
	serverStopping
)

// copyServer is one run of a directory's server. It implements primary.Server.
type copyServer struct {
	process   *copyProcess
	directory *directory
	mount     *copyMount
	exited    chan struct{}
	interrupt context.CancelFunc // ends run

	mu         sync.Mutex
	phase      serverPhase
	pauseAt    time.Time // zero unless the command has paused it
	checkpoint pg.LSN    // of its shutdown, or 0
}

// run flushes whatever the server writes, until that exits. It does so if a flush fails, and after that of its shutdown checkpoint.
func (s *copyServer) run(ctx context.Context) {
	defer s.exit()
	for {
		flushed, err := s.mount.flush(ctx)
		if err != nil {
			s.directory.source.w.log.Info("SIM flush failed", "at", s.process.name, "error", err)
			return
		}
		if isLast := s.noteFlush(flushed); isLast {
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-s.directory.successor.Written():
		}
	}
}

// noteFlush reports whether a flush has completed the shutdown.
func (s *copyServer) noteFlush(flushed pg.LSN) (isLast bool) {
	defer s.apply()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.hasExited():
	case s.phase == serverStarting:
		s.phase = serverServing
	case s.phase == serverStopping && flushed > s.checkpoint:
		s.directory.shutdown.Store(uint64(s.checkpoint))
		return true
	}
	return false
}

// Pause implements primary.Server.
func (s *copyServer) Pause() {
	if s.process.proceed() != nil {
		return
	}
	late := s.process.lateness()
	if late > safeLateness {
		s.directory.mayLag.Store(true)
	}
	s.setPause(time.Now().Add(late))
	time.AfterFunc(late, s.apply)
}

// Continue implements primary.Server.
func (s *copyServer) Continue() {
	if s.process.proceed() == nil {
		s.setPause(time.Time{})
	}
}

func (s *copyServer) setPause(at time.Time) {
	s.mu.Lock()
	s.pauseAt = at
	s.mu.Unlock()
	s.apply()
}

// apply pauses the server if the command has done so, its machine is frozen, or it is starting. Otherwise it lets it continue.
func (s *copyServer) apply() {
	isFrozen := s.process.isFrozen()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasExited() {
		return
	}
	isPaused := isFrozen || s.phase == serverStarting || (!s.pauseAt.IsZero() && !time.Now().Before(s.pauseAt))
	if isPaused {
		s.directory.successor.Pause()
	} else {
		s.directory.successor.Continue()
	}
	s.directory.answers.Store(!isPaused && s.phase == serverServing)
}

// ShutDown implements primary.Server. A server that is still starting writes no checkpoint.
func (s *copyServer) ShutDown() {
	if s.process.proceed() != nil {
		return
	}
	if !s.beginShutdown() {
		s.exit()
	}
	s.apply()
}

func (s *copyServer) beginShutdown() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasExited() || s.phase != serverServing {
		return false
	}
	s.phase = serverStopping
	s.pauseAt = time.Time{}
	s.checkpoint = s.directory.successor.BeginShutdown()
	return true
}

// Kill implements primary.Server.
func (s *copyServer) Kill() {
	if s.process.proceed() == nil {
		s.exit()
	}
}

func (s *copyServer) exit() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasExited() {
		return
	}
	s.directory.successor.Stop()
	s.directory.answers.Store(false)
	s.interrupt()
	close(s.exited)
}

// Exited implements primary.Server.
func (s *copyServer) Exited() <-chan struct{} { return s.exited }

func (s *copyServer) hasExited() bool {
	select {
	case <-s.exited:
		return true
	default:
		return false
	}
}
