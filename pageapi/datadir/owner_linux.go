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
