//go:build linux

package fusefs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"everpage/pageapi/overlay"
)

// Connect mounts a file system without serving it, and returns the kernel's connection for Options.Connection. Only
// root may call it.
//
// Deprecated: Call Mount, and start the server when it has returned.
func Connect(mountpoint string) (*os.File, error) {
	fd, err := connect(mountpoint)
	if err != nil {
		return nil, fmt.Errorf("could not mount %s: %w", mountpoint, err)
	}
	return os.NewFile(uintptr(fd), "/dev/fuse"), nil
}

// DetachOthers takes all overlays but one out of this thread's mount namespace, which must be its own.
//
// Deprecated: Give the namespace a new root, with only the mounts that it needs.
func DetachOthers(point string) error {
	device, err := deviceOf(point)
	if err != nil {
		return err
	}
	all, err := mounts()
	for _, m := range all {
		if m.device != "" && m.device != device {
			err = errors.Join(err, unix.Unmount(m.point, unix.MNT_DETACH|unix.UMOUNT_NOFOLLOW))
		}
	}
	return err
}

// awaitFinished implements Options.Await.
func awaitFinished(ctx context.Context, d *overlay.Dir, limit time.Duration) error {
	if limit == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return d.AwaitFinished(ctx)
}

// WorksIn reports whether the working directory of a process is the overlay that is mounted at point. In a container, the
// overlay may have another path, and that path may be another directory.
//
// Deprecated: Users also finds the processes that have files open.
func WorksIn(pid int, point string) bool {
	device, _ := deviceOf(point)
	workDir, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid))
	seen, _ := mountsOf(fmt.Sprint(pid))
	return device != "" && slices.Contains(seen, mount{point: workDir, device: device})
}
