//go:build linux

package sandbox

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// stage is where the new root is assembled. Any directory that always exists would do.
const stage = "/dev"

// enterRoot replaces the root of the helper's mount namespace by one that has only the paths of v.
func (r *request) enterRoot(v view) (err error) {
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_SLAVE, ""); refused(err) {
		return &UnavailableError{"cannot mount file systems in a new namespace: " + err.Error()}
	} else if err != nil {
		return fmt.Errorf("stop the propagation of mounts: %w", err)
	}
	if !r.Network {
		err := loopbackUp()
		if refused(err) {
			return &UnavailableError{"cannot bring up the loopback interface of a new namespace: " + err.Error()}
		}
		if err != nil {
			return fmt.Errorf("bring up the loopback interface: %w", err)
		}
	}
	sources := make([]*os.File, len(v.places)) // opened before the stage covers some of them
	for i, p := range v.places {
		if sources[i], err = os.OpenFile(p.from, unix.O_PATH|unix.O_NOFOLLOW, 0); err != nil {
			return err
		}
		defer sources[i].Close()
	}
	defer unix.Umask(unix.Umask(0))
	if err := r.mountBase(); err != nil {
		return err
	}
	null := filepath.Join(stage, os.DevNull)
	for _, masks := range []bool{false, true} { // a file is hidden by the null device, so that comes first
		for i, p := range v.places {
			info, err := sources[i].Stat()
			if err == nil && masks == (p.access == hidden && !info.IsDir()) {
				err = p.mount(sources[i], info.IsDir(), null)
			}
			if err != nil {
				return fmt.Errorf("mount %s: %w", p.to, err)
			}
		}
	}
	if err := makeLinks(stage, v.links); err != nil {
		return err
	}
	// The old root ends up on top of the new one (pivot_root(2), "pivot_root(".", ".")").
	if err := os.Chdir(stage); err != nil {
		return err
	}
	if err := unix.PivotRoot(".", "."); err != nil {
		return &UnavailableError{"cannot change the root directory: pivot_root: " + err.Error()}
	}
	if err := errors.Join(unix.Unmount(".", unix.MNT_DETACH), os.Chdir("/")); err != nil {
		return err
	}
	return makeLinks("/", r.Links) // only now: their paths may have links, which would have led into the old root
}

// closedDir is the mode of the directories that only lead to mounts.
const closedDir = 0o555

// mountBase mounts what is the sandbox's own.
func (r *request) mountBase() error {
	for _, m := range [][2]string{{"/", "mode=555,size=16m"}, {"/tmp", "mode=1777,size=1g"}, {"/dev/shm", "mode=1777"}} {
		if err := mountNew("tmpfs", m[0], m[1]); refused(err) {
			return &UnavailableError{"cannot mount a tmpfs in a new namespace: " + err.Error()}
		} else if err != nil {
			return fmt.Errorf("mount %s: %w", m[0], err)
		}
	}
	links := map[string]string{"/dev/fd": "/proc/self/fd", "/dev/stdin": "fd/0", "/dev/stdout": "fd/1", "/dev/stderr": "fd/2"}
	if err := mountNew("proc", "/proc", "hidepid=2"); refused(err) {
		// A container that masks parts of its /proc allows no new one. The dynamic loader needs this much for $ORIGIN.
		if links["/proc/self/exe"], _, err = resolve(r.Args[0]); err != nil {
			return err
		}
	} else if err != nil {
		return fmt.Errorf("mount /proc: %w", err)
	}
	return makeLinks(stage, links)
}

func mountNew(kind, path, options string) error {
	path = filepath.Join(stage, path)
	if err := os.MkdirAll(path, closedDir); err != nil {
		return err
	}
	return unix.Mount(kind, path, kind, unix.MS_NOSUID|unix.MS_NODEV, options)
}

// makeLinks creates symbolic links in the new root, except where a mount has brought something of that name along.
func makeLinks(root string, links map[string]string) error {
	for link, target := range links {
		path := filepath.Join(root, link)
		if _, err := os.Lstat(path); err == nil {
			continue
		}
		err := os.MkdirAll(filepath.Dir(path), closedDir)
		if err == nil {
			err = os.Symlink(target, path)
		}
		if err != nil && !errors.Is(err, unix.EROFS) && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}
	return nil
}

func (p place) mount(source *os.File, dir bool, null string) error {
	path := filepath.Join(stage, p.to)
	switch {
	case p.access == hidden && dir:
		return mountNew("tmpfs", p.to, "mode=555,size=1m")
	case p.access == hidden:
		return unix.Mount(null, path, "", unix.MS_BIND, "")
	}
	if err := makeMountPoint(path, dir); err != nil {
		return err
	}
	if err := unix.Mount(fmt.Sprint("/proc/self/fd/", source.Fd()), path, "", unix.MS_BIND|unix.MS_REC, ""); err != nil || p.access == writable {
		return err
	}
	err := unix.MountSetattr(unix.AT_FDCWD, path, unix.AT_RECURSIVE, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY | unix.MOUNT_ATTR_NOSUID})
	if !refused(err) {
		return err
	}
	// Linux before 5.12. A user namespace may not clear the flags that the mount has.
	var st unix.Statfs_t
	if err := unix.Statfs(path, &st); err != nil {
		return err
	}
	kept := uintptr(st.Flags) & (unix.MS_NODEV | unix.MS_NOEXEC)
	return unix.Mount("", path, "", unix.MS_REMOUNT|unix.MS_BIND|unix.MS_RDONLY|unix.MS_NOSUID|kept, "")
}

func makeMountPoint(path string, dir bool) error {
	if dir {
		return os.MkdirAll(path, closedDir)
	}
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), closedDir); err != nil {
		return err
	}
	return os.WriteFile(path, nil, 0)
}

func loopbackUp() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer unix.Close(fd)
	lo, err := unix.NewIfreq("lo")
	if err != nil {
		return err
	}
	lo.SetUint16(unix.IFF_UP | unix.IFF_RUNNING)
	return unix.IoctlIfreq(fd, unix.SIOCSIFFLAGS, lo)
}
