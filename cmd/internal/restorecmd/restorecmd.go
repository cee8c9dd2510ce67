// Package restorecmd runs a restore_command as PostgreSQL does. Unlike PostgreSQL, it distinguishes a file that the
// archive lacks from a command that failed.
package restorecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"everpage/wal"
)

// ErrMissing means that the command works, and that the archive does not have the file.
var ErrMissing = errors.New("not in the archive")

// Error reports a command that failed, so it is unknown whether the archive has the file.
type Error struct {
	File      string
	ExitCode  int    // -1 if the command was killed or did not start
	WrongSize bool   // the command succeeded, but the file is not a whole segment
	Reason    string // contains nothing of the command or its output
	Output    string // the end of stdout and stderr, which may contain secrets
}

func (e *Error) Error() string {
	return strings.TrimSuffix(fmt.Sprintf("the restore command failed for %s: %s: %s", e.File, e.Reason, e.Output), ": ")
}

// DestinationDenied reports whether the command says that it may not write %p.
func (e *Error) DestinationDenied() bool {
	for line := range strings.Lines(e.Output) {
		if strings.Contains(line, filepath.Dir(destination)) && strings.Contains(line, "Permission denied") {
			return true
		}
	}
	return false
}

// Command is a restore_command. Calls that share a Dir must not overlap.
type Command struct {
	Text        string
	Dir         string              // absolute working directory, with pg_wal; pgBackRest also needs global/pg_control
	WorkDir     string              // if set, the command runs there instead, and %p is absolute, so Dir must need no quoting
	SegmentSize wal.SegmentSize     // 0 accepts a segment of any size
	User        *syscall.Credential // nil means the current user
}

// destination is the value of %p. It is relative, so it needs no quoting whatever Dir is.
const destination = "pg_wal/RECOVERYXLOG"

// smallestSegment is the size that allows the most names.
const smallestSegment wal.SegmentSize = 1 << 20

// noRestartPoint is the value of %r. No segment precedes it, so a command that cleans up the archive deletes nothing.
const noRestartPoint = "000000000000000000000000"

// Check rejects a command that cannot work. The error does not quote it.
func Check(text string) error {
	if text = strings.ReplaceAll(text, "%%", ""); !strings.Contains(text, "%f") || !strings.Contains(text, "%p") {
		return errors.New(`a restore command must contain %f and %p, as in "cp /archive/%f %p"`)
	}
	return nil
}

// environment returns the variables for a command that runs in dir. They turn off translated messages and prefetching,
// and keep pgBackRest and WAL-G away from the directories of a server on the same machine.
func environment(dir string) []string {
	return []string{"LC_ALL=C", "PGDATA=" + dir, "PGBACKREST_PG1_PATH=" + dir, "PGBACKREST_ARCHIVE_ASYNC=n", "WALG_DOWNLOAD_CONCURRENCY=1"}
}

// Fetch restores a segment or a timeline history file, and returns it open and already unlinked. The error is
// ErrMissing if the archive lacks it, and an *Error if the command failed.
func (c Command) Fetch(ctx context.Context, name string) (*os.File, error) {
	g, notSegment := wal.ParseSegmentName(name, cmp.Or(c.SegmentSize, smallestSegment))
	if _, notHistory := wal.ParseHistoryName(name); notSegment != nil && notHistory != nil {
		return nil, notSegment
	}
	path := filepath.Join(c.Dir, destination)
	if err := os.RemoveAll(path); err != nil {
		return nil, err
	}
	defer os.Remove(path)
	e := c.run(ctx, name)
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	if e.ExitCode == 0 {
		switch info, err := os.Stat(path); {
		case err != nil || info.Size() == 0:
			e.Reason += ", but it wrote nothing to %p"
		case notSegment == nil && c.SegmentSize != 0 && info.Size() != int64(c.SegmentSize) && !g.Partial:
			e.WrongSize, e.Reason = true, fmt.Sprintf("the file has %d bytes, expected %d", info.Size(), c.SegmentSize)
			return nil, e
		default:
			return os.Open(path)
		}
	}
	if !meansMissing(e) {
		return nil, e
	}
	if lacksDirectory(c.Text, e) {
		e.Reason = "the archive directory does not exist"
		return nil, e
	}
	return nil, fmt.Errorf("%s is %w", name, ErrMissing)
}

// run returns the outcome of the command, even if it succeeded. No process of its group outlives the call.
func (c Command) run(ctx context.Context, name string) *Error {
	dir, path := c.Dir, destination
	if c.WorkDir != "" {
		dir, path = c.WorkDir, filepath.Join(c.Dir, destination)
	}
	text := strings.NewReplacer("%%", "%", "%f", name, "%p", path, "%r", noRestartPoint).Replace(c.Text)
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", text)
	var output tail
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.WaitDelay = dir, &output, &output, 5*time.Second
	cmd.Env = append(cmd.Environ(), environment(c.Dir)...)
	// In a session of its own, the command has no terminal on which to wait for a password.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Credential: c.User}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if err := cmd.Run(); cmd.ProcessState == nil {
		return &Error{File: name, ExitCode: -1, Reason: err.Error()}
	}
	_ = cmd.Cancel() // the group is normally empty
	return &Error{
		File: name, ExitCode: cmd.ProcessState.ExitCode(), Reason: cmd.ProcessState.String(),
		Output: strings.TrimSpace(strings.ToValidUTF8(string(output), "")),
	}
}

const maxOutput = 4096

// tail keeps the last maxOutput bytes written to it.
type tail []byte

func (t *tail) Write(p []byte) (int, error) {
	*t = append(*t, p...)
	*t = (*t)[max(0, len(*t)-maxOutput):]
	return len(p), nil
}
