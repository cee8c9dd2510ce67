package clonetest

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"everpage/wal/process"

	"golang.org/x/sys/unix"
)

// Disk is an ext4 file system of its own, in a file. It can lose its power: whatever was not synced by then, and not written by chance, is gone. Making one takes root.
type Disk struct {
	image, dir string
}

const diskBytes = 2 << 30 // the file is sparse

// NewDisk makes a disk and mounts it at dir. The image lies in a directory on another file system.
func NewDisk(ctx context.Context, images, dir string, bytes int64) (*Disk, error) {
	d := &Disk{image: filepath.Join(images, "clones.ext4"), dir: dir}
	f, err := os.Create(d.image)
	if err != nil {
		return nil, err
	}
	if err := errors.Join(f.Truncate(bytes), f.Close()); err != nil {
		return nil, err
	}
	if err := command(ctx, "mkfs.ext4", "-q", d.image); err != nil {
		return nil, err
	}
	return d, d.Mount(ctx)
}

// Mount makes the disk's files visible. ext4 writes its journal every five seconds by itself; here only a sync does.
func (d *Disk) Mount(ctx context.Context) error {
	if err := command(ctx, "mount", "-o", "loop,commit=600", d.image, d.dir); err != nil {
		return err
	}
	return unix.Mount("", d.dir, "", unix.MS_SHARED, "") // clones have mounts of their own, from which it goes with this one
}

// ext4Shutdown is EXT4_IOC_SHUTDOWN, and noLogFlush its argument EXT4_GOING_FLAGS_NOLOGFLUSH: stop at once, without writing anything more.
const (
	ext4Shutdown = 0x8004587D
	noLogFlush   = 2
)

// Cut takes the power away. From now on every write fails.
func (d *Disk) Cut() error {
	f, err := os.Open(d.dir)
	if err != nil {
		return err
	}
	return errors.Join(unix.IoctlSetPointerInt(int(f.Fd()), ext4Shutdown, noLogFlush), f.Close())
}

// Unmount takes the disk away with all that is mounted on it. No process may use it any more.
func (d *Disk) Unmount(ctx context.Context) error {
	mounts, err := os.ReadFile("/proc/self/mounts")
	if err != nil {
		return err
	}
	for line := range strings.Lines(string(mounts)) {
		if at := strings.Fields(line)[1]; strings.HasPrefix(at, d.dir+"/") {
			err = errors.Join(err, unix.Unmount(at, unix.MNT_DETACH))
		}
	}
	if err := errors.Join(err, eventually("the disk is unmounted", func() error { return unix.Unmount(d.dir, 0) })); err != nil {
		return err
	}
	if err := d.detachCopies(); err != nil {
		return err
	}
	return eventually("nothing uses the disk", func() error {
		if used, err := exec.CommandContext(ctx, "losetup", "-j", d.image).Output(); err != nil || len(used) > 0 {
			return fmt.Errorf("%s (%v)", used, err)
		}
		return nil
	})
}

// detachCopies removes the mount from namespaces that other programs have created meanwhile, where it would keep the loop
// device in use. The kernel does that when the mount point is deleted, so the directory is deleted and created again.
func (d *Disk) detachCopies() error {
	info, err := os.Stat(d.dir)
	if err != nil {
		return err
	}
	if err := os.Remove(d.dir); err != nil {
		return err
	}
	if err := os.Mkdir(d.dir, 0o700); err != nil {
		return err
	}
	return os.Chmod(d.dir, info.Mode())
}

func command(ctx context.Context, name string, args ...string) error {
	out, err := exec.CommandContext(ctx, name, args...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, out)
	}
	return nil
}

// killAll kills every process whose command line names the disk, with all that they started, until there is none: they start others meanwhile.
func (d *Disk) killAll() error {
	return eventually("killed processes are gone", func() error {
		pids := d.users()
		if len(pids) == 0 {
			return nil
		}
		for _, pid := range pids {
			if err := kill9(pid); err != nil {
				return err
			}
		}
		return fmt.Errorf("processes %v are still there", pids)
	})
}

// users are the processes that killAll kills.
func (d *Disk) users() (pids []int) {
	for _, p := range process.All() {
		if strings.Contains(process.Title(p.PID), d.dir) {
			pids = append(pids, p.PID)
			pids = append(pids, process.Descendants(p.PID)...)
		}
	}
	exited := func(pid int) bool {
		_, err := process.Find(pid)
		return err != nil
	}
	return slices.DeleteFunc(pids, exited)
}

// Freeze makes every write wait until Thaw, as on a disk that hangs.
func (d *Disk) Freeze(ctx context.Context) error { return command(ctx, "fsfreeze", "--freeze", d.dir) }

// Thaw ends a Freeze.
func (d *Disk) Thaw(ctx context.Context) error { return command(ctx, "fsfreeze", "--unfreeze", d.dir) }
