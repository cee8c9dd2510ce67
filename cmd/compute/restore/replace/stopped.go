package replace

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// The lines of postmaster.pid, and of the lock file of a socket (pidfile.h).
const (
	identityLines = 3 // process ID, data directory and start time
	portLine      = 3
	socketDirLine = 4
)

// InUseError means that a server runs on a directory, or that this cannot be ruled out.
type InUseError struct {
	PIDFile string
	Doubt   error // why the server's state is unknown; nil if it is running
}

func (e *InUseError) Error() string {
	dir := filepath.Dir(e.PIDFile)
	if e.Doubt == nil {
		return "a server is running on " + dir
	}
	return fmt.Sprintf("a server may be running on %s, which has a postmaster.pid (%v)", dir, e.Doubt)
}

// checkStopped fails unless it can prove that no server runs on a directory.
//
// A server that was killed leaves postmaster.pid behind. The process ID in it means nothing in another container, but
// the server's Unix socket does, if its directory is shared: the kernel accepts connections for as long as the
// postmaster exists, even while that is recovering or paused, and refuses them afterwards.
func checkStopped(dir string) error {
	pidFile := filepath.Join(dir, "postmaster.pid")
	content, err := os.ReadFile(pidFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	socket, err := socketOf(string(content))
	if err != nil {
		return &InUseError{PIDFile: pidFile, Doubt: err}
	}
	conn, err := net.DialTimeout("unix", socket, 5*time.Second)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return nil
	}
	if err != nil {
		return &InUseError{PIDFile: pidFile, Doubt: err}
	}
	_ = conn.Close() // nothing was sent
	return &InUseError{PIDFile: pidFile}
}

// socketOf returns the socket that the contents of a postmaster.pid name, provided that the same server has made it.
func socketOf(pidFile string) (string, error) {
	lines := strings.Split(pidFile, "\n")
	if len(lines) <= socketDirLine || !filepath.IsAbs(lines[socketDirLine]) {
		return "", errors.New("it names no socket")
	}
	socket := filepath.Join(lines[socketDirLine], ".s.PGSQL."+lines[portLine])
	lock, err := os.ReadFile(socket + ".lock")
	if errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("its socket %s does not exist here", socket)
	}
	if err != nil {
		return "", err
	}
	lockLines := strings.Split(string(lock), "\n")
	if len(lockLines) < identityLines || !slices.Equal(lockLines[:identityLines], lines[:identityLines]) {
		return "", fmt.Errorf("the socket %s belongs to another server", socket)
	}
	return socket, nil
}
