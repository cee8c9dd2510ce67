package datadir

import (
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// become gives this thread the owner's rights to files.
func (o *Owner) become() error {
	if os.Geteuid() == 0 {
		if err := unix.Setgroups([]int{o.GID}); err != nil { // of this thread only, unlike syscall's
			return err
		}
	}
	// These two tell no error, but what was before.
	unix.SetfsgidRetGid(o.GID)
	unix.SetfsuidRetUid(o.UID)
	gid, _ := unix.SetfsgidRetGid(-1)
	uid, _ := unix.SetfsuidRetUid(-1)
	if uid != o.UID || gid != o.GID {
		return syscall.EPERM
	}
	// Root may restore into a directory below one that only root may pass. That needs no right to write.
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	if err := unix.Capget(&head, &caps[0]); err != nil {
		return err
	}
	caps[0].Effective |= caps[0].Permitted & (1 << unix.CAP_DAC_READ_SEARCH)
	return unix.Capset(&head, &caps[0])
}

// preallocate extends a file to size bytes of zeros without writing them.
func preallocate(f *os.File, size int64) error { return unix.Fallocate(int(f.Fd()), 0, 0, size) }

// startWriteback starts writing n bytes (0: the rest of the file) to disk. The final fsync reports any failure.
func startWriteback(f *os.File, offset, n int64) {
	_ = unix.SyncFileRange(int(f.Fd()), offset, n, unix.SYNC_FILE_RANGE_WRITE)
}

func syncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }
