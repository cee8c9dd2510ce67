package overlay

import (
	"errors"
	"fmt"
	"os"
	"path"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// inParent calls fn with the directory that contains a name, for the system calls that os.Root lacks.
func (d rootDisk) inParent(name string, fn func(dir int, base string) error) error {
	parent, err := d.OpenFile(path.Dir(name), os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return err
	}
	defer parent.Close()
	return fn(int(parent.Fd()), path.Base(name))
}

// rename also replaces an empty directory, which os.Root refuses.
func (d rootDisk) rename(from, to string) error {
	err := d.inParent(from, func(fromDir int, fromBase string) error {
		return d.inParent(to, func(toDir int, toBase string) error { return unix.Renameat(fromDir, fromBase, toDir, toBase) })
	})
	if err != nil {
		return &os.LinkError{Op: "rename", Old: from, New: to, Err: err}
	}
	return nil
}

func (d rootDisk) mknod(name string, mode uint32) error {
	return d.inParent(name, func(dir int, base string) error { return unix.Mknodat(dir, base, mode, 0) })
}

func (d rootDisk) chtimes(name string, accessed, modified time.Time) error {
	return d.inParent(name, func(dir int, base string) error {
		return unix.UtimesNanoAt(dir, base, []unix.Timespec{timespec(accessed), timespec(modified)}, unix.AT_SYMLINK_NOFOLLOW)
	})
}

func (f rootFile) chtimes(accessed, modified time.Time) error {
	return unix.UtimesNano(fmt.Sprint("/proc/self/fd/", f.Fd()), []unix.Timespec{timespec(accessed), timespec(modified)})
}

func (f rootFile) writeBack() error { return f.syncRange(0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT) }

func (f rootFile) disableReadAhead() {
	_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM) // it is only advice
}

// writebackError waits for a byte that no file has. The kernel then reports the errors of the whole file.
func (f rootFile) writebackError() error {
	return f.syncRange(1<<40, 1, unix.SYNC_FILE_RANGE_WAIT_BEFORE)
}

func (f rootFile) syncRange(offset, n int64, flags int) error {
	err := unix.SyncFileRange(int(f.Fd()), offset, n, flags)
	if errors.Is(err, errors.ErrUnsupported) || errors.Is(err, unix.EPERM) { // a sandbox lacks or filters the call
		return nil
	}
	return err
}

func timespec(t time.Time) unix.Timespec {
	if t.IsZero() {
		return unix.Timespec{Nsec: unix.UTIME_OMIT}
	}
	return unix.NsecToTimespec(t.UnixNano())
}

func timesOf(st *syscall.Stat_t) times { return times{st.Atim, st.Mtim, st.Ctim} }

func (t times) storeIn(st *syscall.Stat_t) {
	st.Atim, st.Mtim, st.Ctim = t.accessed, t.modified, t.changed
}
