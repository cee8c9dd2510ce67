package walrestore

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"

	"everpage/wal/pg"
)

// Role is what the caller does with the WAL.
type Role int

// The roles of a caller.
const (
	Person   Role = iota // no server is in recovery in the working directory
	Recovery             // opens for writing at the first missing file
	Standby              // retries until it is promoted
)

// Caller is whoever runs the command.
type Caller struct {
	Role Role
	wal  string // the server's pg_wal
	run  string // distinguishes this start of the server from others
}

// CallerIn identifies the caller by its working directory: PostgreSQL runs restore_command in the data directory. Of the
// two signal files standby.signal takes precedence (readRecoverySignalFile).
func CallerIn(dir string) Caller {
	lock, err := os.ReadFile(filepath.Join(dir, "postmaster.pid"))
	lines := strings.Split(string(lock), "\n")
	if err != nil || len(lines) < 3 {
		return Caller{}
	}
	c := Caller{wal: filepath.Join(dir, "pg_wal"), run: lines[0] + " " + lines[2]} // process ID, start time
	switch {
	case exists(filepath.Join(dir, "standby.signal")):
		c.Role = Standby
	case exists(filepath.Join(dir, "recovery.signal")):
		c.Role = Recovery
	case inArchiveRecovery(dir):
		// It is being promoted: it has replayed all WAL and removed its signal file, but still asks for the history of
		// its old timeline (writeTimeLineHistory). That is in pg_wal, too.
		c.Role = Standby
	default:
		return Caller{}
	}
	return c
}

// CallerOf is CallerIn for the working directory, or else for the data directory that a path given as %p lies in.
func CallerOf(path string) Caller {
	c := CallerIn(".")
	if base := filepath.Base(path); c.Role == Person && (base == segmentTarget || base == historyTarget) {
		return CallerIn(filepath.Dir(filepath.Dir(path)))
	}
	return c
}

// The names that PostgreSQL has files restored to.
const (
	segmentTarget = "RECOVERYXLOG"
	historyTarget = "RECOVERYHISTORY"
)

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func inArchiveRecovery(dir string) bool {
	content, err := os.ReadFile(filepath.Join(dir, "global", "pg_control"))
	if err != nil {
		return false
	}
	control, err := pg.ReadControl(content)
	return err == nil && control.State == pg.DBInArchiveRecovery
}

// pinsTimeline reports whether the server's recovery_target_timeline is known to be other than latest. It asks the
// server's own program, with the options that it was started with.
func (c Caller) pinsTimeline(ctx context.Context) bool {
	dir := filepath.Dir(c.wal)
	content, err := os.ReadFile(filepath.Join(dir, "postmaster.opts")) // PROGRAM "ARGUMENT" "ARGUMENT"
	if err != nil {
		return false
	}
	program, options, _ := strings.Cut(strings.TrimSuffix(string(content), "\"\n"), ` "`)
	var args []string
	if options != "" {
		args = strings.Split(options, `" "`)
	}
	args = append(args, "-C", "recovery_target_timeline")
	for _, more := range [][]string{nil, {"-D", dir}} { // its own -D may be relative to another directory
		if out, err := exec.CommandContext(ctx, strings.TrimSpace(program), append(args, more...)...).Output(); err == nil {
			value := strings.TrimSpace(string(out))
			return value != "latest" && value != ""
		}
	}
	return false
}

// missedFile, in pg_wal, names the last segment that the server asked for in vain.
//
// A server that does not get the first segment of a new timeline asks for the same segment of the parent timeline
// (XLogFileReadAnyTLI). It would replay all of it, beyond the fork, and could never reach the new timeline afterwards.
const missedFile = "everpage.missed"

const (
	segmentNameLength = 24
	timelineDigits    = 8
)

// recordMiss notes that the server did not get a file.
func (c Caller) recordMiss(name string) error {
	if c.Role == Person || len(name) != segmentNameLength || strings.HasPrefix(name, "00000001") {
		return nil
	}
	return os.WriteFile(filepath.Join(c.wal, missedFile), []byte(c.run+" "+name), 0o600)
}

// checkFallback refuses a segment that the server wants in place of the same segment of a later timeline.
func (c Caller) checkFallback(name string) error {
	if c.Role == Person || len(name) != segmentNameLength {
		return nil
	}
	content, _ := os.ReadFile(filepath.Join(c.wal, missedFile)) // usually absent
	missed, ok := strings.CutPrefix(string(content), c.run+" ")
	if ok && len(missed) == segmentNameLength && missed[timelineDigits:] == name[timelineDigits:] && missed > name {
		return fmt.Errorf("cannot provide %s in place of %s, which is not available: it may contain WAL from after the fork", name, missed)
	}
	return nil
}
