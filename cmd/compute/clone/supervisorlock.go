package clone

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"everpage/wal/process"
)

// lockSupervisor makes this process the only supervisor of a home, until the returned file is closed. A permanent
// supervisor replaces one that a command has started.
func (h Home) lockSupervisor(ctx context.Context, permanent bool) (*os.File, error) {
	lock, err := os.OpenFile(filepath.Join(string(h), "supervisor.lock"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		if err == nil {
			break
		}
		if !permanent || !h.endOnDemandSupervisor(ctx) {
			pid, _ := io.ReadAll(lock)
			err = fmt.Errorf("a supervisor is already running in %s as process %s (%w): stop it first; its clones keep running", h, bytes.TrimSpace(pid), err)
			return nil, errors.Join(err, lock.Close())
		}
	}
	if err := writePID(lock); err != nil {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// writePID tells people whom to stop.
func writePID(f *os.File) error {
	if err := f.Truncate(0); err != nil {
		return err
	}
	_, err := fmt.Fprintln(f, os.Getpid())
	return err
}

// endOnDemandSupervisor reports whether the running supervisor was started by a command, and has now exited.
func (h Home) endOnDemandSupervisor(ctx context.Context) bool {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: h.control()})
	if err != nil {
		return false
	}
	running, err := peerOf(conn)
	conn.Close()
	if err != nil {
		return false
	}
	if !slices.Contains(strings.Fields(process.Title(running.PID)), "--until-idle") {
		return false
	}
	running.Signal(syscall.SIGTERM)
	return running.Wait(ctx) == nil
}
