package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"everpage/wal/process"
	"everpage/wal/retry"
)

// usage is what processes have consumed.
type usage struct {
	cpu     float64 // seconds
	written float64 // bytes passed to write calls, whether or not they reached the disk
}

func (u usage) minus(v usage) usage { return usage{u.cpu - v.cpu, u.written - v.written} }

// usageOf returns the usage of a process and of all its descendants, including those that have ended. Only the
// sum of a process's ended children is rounded, to clock ticks.
func usageOf(pid int) (usage, error) {
	const ticks = 100 // in a second
	var sum usage
	for _, p := range append([]int{pid}, process.Descendants(pid)...) {
		io, ioErr := process.IO(p)
		stat, statErr := process.Stat(p)
		own, cpuErr := processCPU(p)
		if err := errors.Join(ioErr, statErr, cpuErr); err != nil && p == pid { // a descendant may have ended
			return usage{}, err
		}
		sum.cpu += own + float64(stat.CUTime+stat.CSTime)/ticks
		sum.written += float64(io.WChar)
	}
	return sum, nil
}

// ended reports whether an error means that a process or a file has disappeared.
func ended(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, syscall.ESRCH) }

// procValue returns the number that follows a label in a file of /proc.
func procValue(path, label string) (float64, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return 0, err
	}
	for line := range strings.Lines(string(text)) {
		if f := strings.Fields(line); len(f) > 1 && f[0] == label {
			return strconv.ParseFloat(f[1], 64)
		}
	}
	return 0, fmt.Errorf("%s has no line %q", path, label)
}

// flushDelay is a period without WAL in which a node writes the pages that it has in memory. Smaller runs wait less, and
// may miss that work.
func (b *bench) flushDelay() time.Duration { return b.shortened(21 * time.Second) }

// shortened returns the share of a period that a run of this size waits for.
func (b *bench) shortened(period time.Duration) time.Duration {
	return time.Duration(float64(period) * min(b.share, 1))
}

// waitIdle waits until a process has used less than a twentieth of a core for a period.
func waitIdle(ctx context.Context, pid int, period time.Duration) error {
	const limit = 10 * time.Minute
	ctx, cancel := context.WithTimeoutCause(ctx, limit, fmt.Errorf("process %d is still busy after %s", pid, limit))
	defer cancel()
	before, err := usageOf(pid)
	for err == nil {
		if err := retry.Sleep(ctx, period); err != nil {
			return err
		}
		var now usage
		if now, err = usageOf(pid); err == nil && now.cpu-before.cpu < period.Seconds()/20 {
			break
		}
		before = now
	}
	return err
}

// settle waits until what was written before is on disk, so that it disturbs no measurement.
func settle() { syscall.Sync() }

// uncache removes all files below a directory from the operating system's page cache.
func uncache(dir string) error {
	settle()
	return filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() {
			var f *os.File
			if f, err = os.Open(path); err == nil {
				err = errors.Join(unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
			}
		}
		if ended(err) && path != dir {
			return nil
		}
		return err
	})
}
