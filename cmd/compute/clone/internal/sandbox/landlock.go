//go:build linux

package sandbox

import (
	"fmt"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The versions of Landlock's ABI that brought what is needed (landlock(7)).
const (
	linksSince   = 2 // Linux 5.19. Before, it forbade every rename into another directory.
	filesSince   = 3 // Linux 6.2. Before, it allowed truncate.
	scopesSince  = 6 // Linux 6.12
	socketsSince = 9 // Linux 7.1
)

const (
	resolveUnix = 1 << 16 // LANDLOCK_ACCESS_FS_RESOLVE_UNIX
	fileRights  = unix.LANDLOCK_ACCESS_FS_TRUNCATE<<1 - 1
	readRights  = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_READ_DIR | resolveUnix
	// leafRights are those that a rule may give to something other than a directory.
	leafRights = unix.LANDLOCK_ACCESS_FS_EXECUTE | unix.LANDLOCK_ACCESS_FS_READ_FILE | unix.LANDLOCK_ACCESS_FS_WRITE_FILE | unix.LANDLOCK_ACCESS_FS_TRUNCATE | resolveUnix
)

const (
	abstractSockets = "abstract Unix sockets"
	linkedSockets   = "other servers through clients that use its URI, by putting a symbolic link in place of its socket"
)

// landlockABI is 0 if the kernel has no Landlock.
func landlockABI() int {
	abi, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, 0, 0, unix.LANDLOCK_CREATE_RULESET_VERSION)
	if errno != 0 {
		return 0
	}
	return int(abi)
}

// NotIsolatedWithoutNamespaces lists what a server can reach on this machine, beside the network, if only Landlock
// restricts it.
func NotIsolatedWithoutNamespaces() []string { return beyondLandlock(landlockABI(), true) }

// beyondNamespaces lists what a server in namespaces can reach, because Landlock is too old.
func (s *Spec) beyondNamespaces(abi int) (list []string) {
	if s.Network && !s.Abstract && abi < scopesSince {
		list = append(list, abstractSockets)
	}
	if abi < linksSince {
		list = append(list, linkedSockets)
	}
	return list
}

func beyondLandlock(abi int, connects bool) []string {
	list := []string{"the modes and times of the account's files", "the list of processes in /proc"}
	if abi < filesSince {
		list = []string{"all files that the account can use", "the account's processes through /proc and ptrace", linkedSockets}
	}
	if abi < scopesSince {
		list = append(list, "signals to the account's processes")
	}
	if connects && abi < scopesSince {
		list = append(list, abstractSockets)
	}
	if connects && abi < socketsSince {
		list = append(list, "Unix sockets in the file system")
	}
	return append(list, "System V and POSIX shared memory")
}

// landlock restricts the calling thread in what namespaces do not cover. v is what it may see.
func (r *request) landlock(v view) error {
	var attr unix.LandlockRulesetAttr
	abi := landlockABI()
	if abi >= scopesSince {
		if !r.Namespaces {
			attr.Scoped |= unix.LANDLOCK_SCOPE_SIGNAL
		}
		if r.Network && !r.Abstract {
			attr.Scoped |= unix.LANDLOCK_SCOPE_ABSTRACT_UNIX_SOCKET
		}
	}
	switch {
	case abi >= linksSince && r.Namespaces:
		attr.Handled_access_fs = unix.LANDLOCK_ACCESS_FS_MAKE_SYM | unix.LANDLOCK_ACCESS_FS_REFER
	case abi >= filesSince:
		attr.Handled_access_fs = fileRights
		if abi >= socketsSince {
			attr.Handled_access_fs |= resolveUnix
		}
	}
	if attr == (unix.LandlockRulesetAttr{}) {
		return nil
	}
	ruleset, _, errno := unix.Syscall(unix.SYS_LANDLOCK_CREATE_RULESET, uintptr(unsafe.Pointer(&attr)), unsafe.Sizeof(attr), 0)
	if errno != 0 {
		return errno
	}
	defer unix.Close(int(ruleset))
	if attr.Handled_access_fs != 0 {
		if err := r.allowPaths(v, ruleset, attr.Handled_access_fs); err != nil {
			return err
		}
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0); errno != 0 {
		return errno
	}
	return nil
}

func (r *request) allowPaths(v view, ruleset uintptr, handled uint64) error {
	for _, p := range v.places {
		rights := handled
		if p.access != writable {
			rights &= readRights
		}
		if Within(v.sockets, p.to) { // a rule covers all that is below, even in other mounts
			rights &^= unix.LANDLOCK_ACCESS_FS_MAKE_SYM
		}
		if rights == 0 {
			continue
		}
		if err := allowPath(ruleset, p.to, rights); err != nil {
			return fmt.Errorf("%s: %w", p.to, err)
		}
	}
	return nil
}

func allowPath(ruleset uintptr, path string, rights uint64) error {
	fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	var st unix.Stat_t
	if err := unix.Fstat(fd, &st); err != nil {
		return err
	}
	if st.Mode&unix.S_IFMT != unix.S_IFDIR {
		if rights &= leafRights; rights == 0 {
			return nil
		}
	}
	rule := unix.LandlockPathBeneathAttr{Allowed_access: rights, Parent_fd: int32(fd)}
	if _, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, ruleset, unix.LANDLOCK_RULE_PATH_BENEATH, uintptr(unsafe.Pointer(&rule)), 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
