package sim

// This file has the server that an agent of "everpage primary" supervises.

import (
	"context"
	"sync"
	"time"

	"everpage/cmd/compute/primary"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// safeLateness is within the margin that the primary lock leaves for clocks.
const safeLateness = time.Second

// These are as in package machine.
const (
	killDelay        = 2 * time.Second        // after which a postmaster that ignores SIGQUIT gets SIGKILL
	terminationDelay = 500 * time.Millisecond // after which a shutdown lets paused sessions continue
	stallLimit       = 65 * time.Second       // after which a shutdown that does nothing is killed
)

// serverPhase is how far a server has come.
type serverPhase int

const (
	serverStarting serverPhase = iota // the nodes lack the WAL that it has found, so it admits no client
	serverServing
	serverStopping
)

// agentServer is one run of a directory's server. It implements primary.Server.
type agentServer struct {
	process   *agentProcess
	directory *directory
	mount     *agentMount
	running   context.Context    // ends with its sessions
	interrupt context.CancelFunc // ends running
	started   chan struct{}
	exited    chan struct{}

	postmaster hang // it starts no session and handles no signal, but the sessions that exist go on
	paused     hang // by the command

	mu         sync.Mutex
	phase      serverPhase
	pauseAt    time.Time // zero unless the command has paused it
	checkpoint pg.LSN    // of its shutdown, or 0
}

// run flushes whatever the server writes, until that exits. It does so if a flush fails, and after that of its shutdown checkpoint.
func (s *agentServer) run(ctx context.Context) {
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
func (s *agentServer) noteFlush(flushed pg.LSN) (isLast bool) {
	defer s.apply()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.hasEnded():
	case s.phase == serverStarting:
		s.phase = serverServing
		close(s.started)
	case s.phase == serverStopping && flushed > s.checkpoint:
		s.directory.shutdown.Store(uint64(s.checkpoint))
		return true
	}
	return false
}

// Pause implements primary.Server.
func (s *agentServer) Pause() {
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
func (s *agentServer) Continue() {
	if s.process.proceed() == nil {
		s.setPause(time.Time{})
	}
}

func (s *agentServer) setPause(at time.Time) {
	s.mu.Lock()
	s.pauseAt = at
	s.mu.Unlock()
	if at.IsZero() {
		s.paused.end()
	} else {
		s.paused.begin()
	}
	s.apply()
}

// apply pauses the server if the command has done so, its machine is frozen, or it is starting. Otherwise it lets it continue.
func (s *agentServer) apply() {
	isFrozen := s.process.isFrozen()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasEnded() {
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
func (s *agentServer) ShutDown() {
	if s.process.proceed() != nil {
		return
	}
	s.paused.end()
	stalled := time.AfterFunc(stallLimit, s.exit)
	context.AfterFunc(s.running, func() { stalled.Stop() })
	if !s.postmaster.isOn() {
		s.handleShutdown()
		return
	}
	time.AfterFunc(terminationDelay, func() { s.setPause(time.Time{}) })
	s.process.managed.processes.Go(func() {
		if s.postmaster.wait(s.running) == nil {
			s.handleShutdown()
		}
	})
}

func (s *agentServer) handleShutdown() {
	if !s.beginShutdown() {
		s.exit()
	}
	s.apply()
}

func (s *agentServer) beginShutdown() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasEnded() || s.phase != serverServing {
		return false
	}
	s.phase = serverStopping
	s.pauseAt = time.Time{}
	s.checkpoint = s.directory.successor.BeginShutdown()
	return true
}

// Kill implements primary.Server.
func (s *agentServer) Kill() {
	if s.process.proceed() == nil {
		s.exit()
	}
}

// exit ends its sessions. Its processes may linger.
func (s *agentServer) exit() {
	s.process.managed.checkMayEnd(s)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasEnded() {
		return
	}
	s.directory.successor.Stop()
	s.directory.answers.Store(false)
	s.interrupt()
	s.process.managed.processes.Go(s.linger)
}

// linger closes s.exited once no process waits for anything. A wait fails only with the machine, which ends them too.
func (s *agentServer) linger() {
	defer close(s.exited)
	life := s.process.life
	if s.postmaster.isOn() {
		_ = retry.Sleep(life, killDelay)
	}
	_ = s.mount.requests.wait(life)
	if s.process.diskKeepsProcesses.Load() {
		_ = s.process.disk.wait(life)
	}
}

// Abort implements primary.Server.
func (s *agentServer) Abort() {
	if s.process.proceed() == nil {
		s.mount.stopSending()
		s.mount.requests.end()
	}
}

// Exited implements primary.Server.
func (s *agentServer) Exited() <-chan struct{} { return s.exited }

func (s *agentServer) hasEnded() bool { return s.running.Err() != nil }

// Probe implements primary.Server. A part is silent while one that it depends on hangs.
func (s *agentServer) Probe(ctx context.Context, part primary.Part) error {
	if err := s.process.useDisk(); err != nil || part == primary.PartDisk {
		return err
	}
	if err := s.mount.requests.wait(ctx); err != nil || part == primary.PartMount {
		return err
	}
	if err := s.postmaster.wait(ctx); err != nil {
		return err
	}
	return s.paused.wait(ctx)
}

// Certify implements primary.Server.
func (s *agentServer) Certify(context.Context, *pageapi.Client, []string) error {
	return s.process.useDisk()
}

// Started implements primary.Server.
func (s *agentServer) Started() <-chan struct{} { return s.started }

// IsOpen implements primary.Server.
func (s *agentServer) IsOpen() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.phase != serverStarting && !s.hasEnded()
}

// Reload implements primary.Server.
func (s *agentServer) Reload() {}
