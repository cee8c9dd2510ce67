package sandbox

import (
	"fmt"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The versions of Landlock's ABI that brought what is needed (landlock(7)).
const (
	filesSince   = 3 // Linux 6.2. Before, it allowed truncate, or forbade every rename into another directory.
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

const abstractSockets = "abstract Unix sockets"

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
func NotIsolatedWithoutNamespaces() []string { return beyondLandlock(landlockABI()) }

func beyondLandlock(abi int) []string {
	list := []string{"the modes and times of the account's files", "the list of processes in /proc"}
	if abi < filesSince {
		list = []string{"all files that the account can use", "the account's processes through /proc and ptrace"}
	}
	if abi < scopesSince {
		list = append(list, "signals to the account's processes", abstractSockets)
	}
	if abi < socketsSince {
		list = append(list, "Unix sockets in the file system")
	}
	return append(list, "System V and POSIX shared memory")
}

// landlock restricts the calling thread in what namespaces do not cover.
func (r *request) landlock() error {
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
	if abi >= filesSince && !r.Namespaces {
		if attr.Access_fs = fileRights; abi >= socketsSince {
			attr.Access_fs |= resolveUnix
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
	if attr.Access_fs != 0 {
		if err := r.allowPaths(ruleset, attr.Access_fs); err != nil {
			return err
		}
	}
	if _, _, errno := unix.Syscall(unix.SYS_LANDLOCK_RESTRICT_SELF, ruleset, 0, 0); errno != 0 {
		return errno
	}
	return nil
}

func (r *request) allowPaths(ruleset uintptr, handled uint64) error {
	s := Spec{Read: slices.Concat(r.Read, []string{"/proc"}), Write: slices.Concat(r.Write, []string{"/dev/shm"})}
	v, err := s.view()
	if err != nil {
		return err
	}
	for _, p := range v.places {
		rights := handled
		if p.access == readable {
			rights &= readRights
		}
		if err := allowPath(ruleset, p.from, rights); err != nil {
			return fmt.Errorf("%s: %w", p.from, err)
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
		rights &= leafRights
	}
	rule := unix.LandlockPathBeneathAttr{Allowed_access: rights, Parent_fd: int32(fd)}
	if _, _, errno := unix.Syscall6(unix.SYS_LANDLOCK_ADD_RULE, ruleset, unix.LANDLOCK_RULE_PATH_BENEATH, uintptr(unsafe.Pointer(&rule)), 0, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
