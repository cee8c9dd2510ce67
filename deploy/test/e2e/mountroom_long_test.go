//go:build long

package e2e

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"everpage/cmd/compute/clone"
	"everpage/wal/disk"
	"everpage/wal/retry"
)

// mountIncomplete mounts a primary that fetches no pages in the background until makeRoom is called. It works with any
// release's binary: a file takes the room for those pages after restore has checked it, and before the mount starts. The
// directory must be on a file system of its own.
func (m mountSite) mountIncomplete() (makeRoom func()) {
	t, ctx := m.t, withPatience(m.t)
	ballast := filepath.Join(filepath.Dir(m.dir), "ballast")
	resume := pause(m.home.SupervisorPid())
	defer resume()
	var filling errgroup.Group
	filling.Go(func() error {
		defer resume()
		if err := awaitPath(ctx, m.dir); err != nil {
			return err
		}
		return leaveFree(ballast, clone.RoomForWrites)
	})
	m.mount("--in-place")
	noError(t, filling.Wait())
	return func() { noError(t, os.Remove(ballast)) }
}

func (m mountSite) awaitAllPages() {
	m.t.Helper()
	eventually(m.t, "all pages arrive", func() (bool, string) {
		report := m.restore("--remount")
		return report.State == "complete", fmt.Sprintf("%+v", report)
	})
}

func awaitPath(ctx context.Context, path string) error {
	for {
		_, err := os.Stat(path)
		if !errors.Is(err, os.ErrNotExist) {
			return err
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

// leaveFree creates a file that takes all but so many bytes of the free space.
func leaveFree(file string, bytes int64) error {
	free, err := disk.Free(filepath.Dir(file))
	if err != nil {
		return err
	}
	f, err := os.Create(file)
	if err != nil {
		return err
	}
	defer f.Close()
	return unix.Fallocate(int(f.Fd()), 0, 0, int64(free)-bytes)
}

// keepFull takes every free block of a file system, also those that become free, until ctx ends.
func keepFull(ctx context.Context, root string) error {
	f, err := os.OpenFile(root, unix.O_TMPFILE|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	const step = 16 << 20
	for size := int64(0); ctx.Err() == nil; {
		err := unix.Fallocate(int(f.Fd()), 0, size, step) // if it fails, ext4 keeps the part that did fit
		switch {
		case err == nil:
			size += step
		case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EINTR):
			_ = retry.Sleep(ctx, 50*time.Millisecond)
		default:
			return err
		}
	}
	return f.Truncate(0)
}
