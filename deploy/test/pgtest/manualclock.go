package pgtest

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"time"
)

// FreezeClock restarts the server with a clock that stands still, except when SetClock moves it. The times of commits
// then depend neither on the machine's speed nor on its clock.
func (s *Server) FreezeClock(ctx context.Context, at time.Time) error {
	preload, err := preloadFaketime()
	if err != nil {
		return err
	}
	if err := s.SetClock(at); err != nil {
		return err
	}
	if err := os.Chmod(s.clockFile(), 0o644); err != nil { // the server runs as another user
		return err
	}
	s.clockEnv = []string{preload, "FAKETIME_TIMESTAMP_FILE=" + s.clockFile(), "FAKETIME_NO_CACHE=1", "DONT_FAKE_MONOTONIC=1", "NO_FAKE_STAT=1", "TZ=UTC"}
	return s.Restart(ctx)
}

// SetClock moves a frozen clock, without a restart.
func (s *Server) SetClock(at time.Time) error {
	f, err := os.OpenFile(s.clockFile(), os.O_WRONLY|os.O_CREATE, 0o644) // the server must never find it empty
	if err != nil {
		return err
	}
	_, err = f.WriteString(at.UTC().Format("2006-01-02 15:04:05.000"))
	return errors.Join(err, f.Close())
}

func (s *Server) clockFile() string { return filepath.Join(s.dir, "clock") }

// preloadFaketime returns the environment variable that loads libfaketime.
func preloadFaketime() (string, error) {
	found, _ := filepath.Glob("/usr/lib/*/faketime/libfaketime.so.1") // the pattern is valid
	if len(found) == 0 {
		return "", errors.New(`libfaketime is not installed: run "make servers"`)
	}
	return "LD_PRELOAD=" + found[0], nil
}
