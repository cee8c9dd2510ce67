package postmaster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"everpage/wal/process"
	"everpage/wal/retry"
)

// PIDFile is the path of a postmaster.pid. The server's account may have put anything in its place.
type PIDFile string

// lines are the file's complete lines.
func (p PIDFile) lines() ([]string, error) {
	fd, err := syscall.Open(string(p), syscall.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	defer syscall.Close(fd)
	var b [1 << 10]byte
	n, err := syscall.Read(fd, b[:])
	lines := strings.Split(string(b[:max(n, 0)]), "\n")
	return lines[:len(lines)-1], err
}

const shmemLine = 7 // LOCK_FILE_LINE_SHMEM_KEY

// CheckUnused fails while processes of a server that ran outside of a sandbox are attached to its shared memory. A
// postmaster checks that itself (PGSharedMemoryIsInUse), but in a sandbox it sees neither them nor the memory.
func (p PIDFile) CheckUnused() error {
	lines, _ := p.lines()
	if len(lines) < shmemLine {
		return nil
	}
	var pid int32
	var key uint64
	var id int
	if _, err := fmt.Sscan(lines[0]+" "+lines[shmemLine-1], &pid, &key, &id); err != nil {
		return nil
	}
	var segment unix.SysvShmDesc
	if _, err := unix.SysvShmCtl(id, unix.IPC_STAT, &segment); err != nil || segment.Cpid != pid || segment.Nattch == 0 {
		return nil
	}
	return fmt.Errorf("processes of another server (postmaster %d) still use the data directory: stop them", pid)
}

// RemoveTorn removes a postmaster.pid that a power loss has left without a process number: no server would start (CreateLockFile). No server may be running.
func (p PIDFile) RemoveTorn() error {
	if lines, err := p.lines(); err != nil || len(lines) > 0 {
		return nil
	}
	return os.Remove(string(p))
}

// AwaitAllocation returns when a new server has begun to set up its shared memory. It then needs no file for a third of
// its start, so other work delays it least.
func (p PIDFile) AwaitAllocation(ctx context.Context) error {
	for {
		if lines, _ := p.lines(); len(lines) >= shmemLine {
			return nil
		}
		if err := retry.Sleep(ctx, process.ReadyPoll/2); err != nil {
			return err
		}
	}
}

// PIDFileIn returns that of a data directory or an overlay.
func PIDFileIn(dir string) PIDFile { return PIDFile(filepath.Join(dir, "postmaster.pid")) }

// State is what a postmaster has written of itself so far; see pidfile.h.
type State struct {
	PID                   int // in its own namespace; 0 if there is no file
	Started               string
	Port, SocketDir, Host string
	Status                string // such as "starting" or "ready"; empty until the configuration is loaded
}

// Read returns the zero State if no server is running.
func (p PIDFile) Read() State {
	var line [8]string
	lines, _ := p.lines()
	copy(line[:], lines)
	pid, _ := strconv.Atoi(line[0])
	return State{PID: pid, Started: line[2], Port: line[3], SocketDir: line[4], Host: line[5], Status: strings.TrimSpace(line[7])}
}
