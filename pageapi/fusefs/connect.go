//go:build linux

package fusefs

import (
	"errors"
	"fmt"
	"os"
	"regexp"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"everpage/wal/pg"
)

const (
	requestBytes = 1 << 20
	readAheadKB  = 4096
	// Reads are background requests to the kernel. Those that wait for the nodes must not hold up reads of local pages, so
	// there is room for one from each process of a server. Beyond congestedAt, the kernel reads less ahead.
	maxBackground = 16384
	congestedAt   = 48
)

func newServer(t *tree, point string, o Options) (*fuse.Server, error) {
	root := os.Geteuid() == 0
	options := &fuse.MountOptions{
		FsName: "everpage", Name: "everpage", DirectMount: root, Options: []string{"default_permissions"},
		AllowOther: root || (o.Restore && userMayAllowOther()),
		MaxWrite:   requestBytes, MaxBackground: maxBackground,
		ExplicitDataCacheControl: true, DisableXAttrs: true, DisableReadDirPlus: true,
		CongestionThreshold: congestedAt, EnableSymlinkCaching: true,
		DisableSplice: true, // a pipe is smaller than such a request
	}
	if t.isBuffered() {
		options.ExtraCapabilities |= fuse.CAP_WRITEBACK_CACHE
		options.MaxWrite, options.MaxBackground = bufferedRequestBytes, bufferedBackground
	}
	if root && (o.Restore || t.tablespace != pg.DefaultTablespace) {
		connection, err := connectOwned(point, o.Owner)
		if err != nil {
			return nil, err
		}
		point, options.DirectMount = fmt.Sprint("/dev/fd/", connection), false
	}
	return fuse.NewServer(t, point, options)
}

// AdmitsRoot reports whether root can enter a restore that this account mounts.
func AdmitsRoot() bool { return os.Geteuid() == 0 || userMayAllowOther() }

// userMayAllowOther reports whether fusermount3 accepts the option allow_other.
func userMayAllowOther() bool {
	conf, _ := os.ReadFile("/etc/fuse.conf")
	return regexp.MustCompile(`(?m)^\s*user_allow_other\s*(#|$)`).Match(conf)
}

// connectOwned is connect for a directory of an account, which could replace it by a link to one of the system's.
func connectOwned(point string, uid int) (int, error) {
	dir, err := unix.Open(point, unix.O_PATH|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(dir)
	var st unix.Stat_t
	if err := unix.Fstat(dir, &st); err != nil {
		return 0, err
	}
	if int(st.Uid) != uid {
		return 0, fmt.Errorf("it belongs to user %d, not to user %d", st.Uid, uid)
	}
	return connect(fmt.Sprint("/proc/self/fd/", dir))
}

// connect mounts a file system without serving it, and returns the kernel's connection. It requires root.
func connect(point string) (int, error) {
	fd, err := unix.Open("/dev/fuse", unix.O_RDWR|unix.O_CLOEXEC, 0) // os.Open would make it non-blocking
	if err != nil {
		return 0, fmt.Errorf("FUSE is not available: %w", err)
	}
	options := fmt.Sprintf("fd=%d,rootmode=%o,user_id=0,group_id=0,max_read=%d,default_permissions,allow_other", fd, unix.S_IFDIR, requestBytes)
	mount := func(options string) error {
		return unix.Mount("everpage", point, "fuse.everpage", unix.MS_NOSUID|unix.MS_NODEV, options)
	}
	if err := mountLabeled(mount, options, selinuxLabel(point)); err != nil {
		return 0, errors.Join(err, unix.Close(fd))
	}
	return fd, nil
}

// mountRequirements explains a failed mount, of which the FUSE library reports only the exit status of fusermount3.
func mountRequirements() string {
	privilege := "CAP_SYS_ADMIN"
	if os.Geteuid() != 0 {
		privilege = "a setuid fusermount3 that may gain CAP_SYS_ADMIN (no NoNewPrivileges; on Ubuntu, see docs/containers.md)"
	}
	return "mounting requires /dev/fuse, " + privilege + ", and AppArmor and seccomp profiles that allow it " +
		"(start a container with --device /dev/fuse --cap-add SYS_ADMIN)"
}

// readAhead lets the kernel read ahead of sequential scans by several requests.
func readAhead(point string) error {
	device, err := deviceOf(point)
	if err != nil {
		return err
	}
	return os.WriteFile("/sys/class/bdi/"+device+"/read_ahead_kb", fmt.Append(nil, readAheadKB), 0)
}

// closeOnExec keeps the connection to the kernel from programs that this process starts. One that had it would keep a dead mount alive, whose users hang then.
func closeOnExec() error {
	fds, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return err
	}
	for _, fd := range fds {
		if target, err := os.Readlink("/proc/self/fd/" + fd.Name()); err != nil || target != "/dev/fuse" {
			continue
		}
		var n int
		if _, err := fmt.Sscan(fd.Name(), &n); err != nil {
			return err
		}
		unix.CloseOnExec(n)
	}
	return nil
}
