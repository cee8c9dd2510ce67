package sim

// This file has the server that a copy of "everpage primary" supervises.

import (
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
)

// safeLateness is within the margin that the primary lock leaves for clocks.
const safeLateness = time.Second

// copyServer is one run of a directory's server. It implements primary.Server.
type copyServer struct {
	process   *copyProcess
	directory *directory
	exited    chan struct{}

	mu       sync.Mutex
	pauseAt  time.Time // zero unless the command has paused it
	stopping bool
}

var quorumSetting = regexp.MustCompile(`^ANY (\d+) \("(.*)"\)$`)

// Require implements primary.Server.
func (s *copyServer) Require(setting string) {
	if s.process.proceed() != nil || setting == "" || setting == s.directory.successor.Synchronous() {
		return
	}
	parts := quorumSetting.FindStringSubmatch(setting)
	quorum, err := strconv.Atoi(parts[1])
	s.directory.source.w.must(err)
	s.directory.successor.SetSynchronous(quorum, strings.Split(parts[2], `", "`)...)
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

// apply pauses the server if the command has done so, or its machine is frozen. Otherwise it lets it continue.
func (s *copyServer) apply() {
	isFrozen := s.process.isFrozen()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasExited() {
		return
	}
	isPaused := isFrozen || (!s.pauseAt.IsZero() && !time.Now().Before(s.pauseAt))
	if isPaused {
		s.directory.successor.Pause()
	} else {
		s.directory.successor.Continue()
	}
	s.directory.answers.Store(!isPaused && !s.stopping)
}

// ShutDown implements primary.Server.
func (s *copyServer) ShutDown() {
	if s.process.proceed() != nil || !s.beginShutdown() {
		return
	}
	s.apply()
	go func() {
		for !s.hasExited() && (s.process.isFrozen() || !s.directory.successor.IsDelivered()) {
			time.Sleep(50 * time.Millisecond)
		}
		s.exit()
	}()
}

func (s *copyServer) beginShutdown() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hasExited() {
		return false
	}
	s.stopping = true
	s.pauseAt = time.Time{}
	s.directory.shutdown.Store(uint64(s.directory.successor.BeginShutdown()))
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
