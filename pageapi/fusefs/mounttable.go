//go:build linux

package fusefs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Abort removes the stale mount of a dead process, so that blocked operations fail and the directory can be mounted
// again. It accesses no file in the mount, and does nothing if there is none.
func Abort(mountpoint string) error {
	point, err := filepath.Abs(mountpoint)
	if err != nil {
		return err
	}
	for {
		device, err := deviceOf(point)
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil || device == "" {
			return err
		}
		// The kernel aborts the connection first. An ordinary user asks it to by a file.
		_, minor, _ := strings.Cut(device, ":")
		_ = os.WriteFile("/sys/fs/fuse/connections/"+minor+"/abort", []byte("1"), 0)
		if err := unmount(point, unix.MNT_DETACH|unix.MNT_FORCE); err != nil {
			return fmt.Errorf("could not unmount %s: %w", point, err)
		}
	}
}

// unmount takes a mount out of the tree of files. With MNT_DETACH it may be busy, and open files stay usable.
func unmount(point string, flags int) error {
	err := unix.Unmount(point, unix.UMOUNT_NOFOLLOW|flags)
	if !errors.Is(err, unix.EPERM) {
		return err
	}
	option := "-u"
	if flags&unix.MNT_DETACH != 0 {
		option = "-uz"
	}
	out, err := exec.Command("fusermount3", option, point).CombinedOutput()
	if err != nil {
		return fmt.Errorf("fusermount3: %w: %s", err, strings.TrimSpace(string(out)))
	}
	return nil
}

// mount is one that this thread sees.
type mount struct {
	point, device string // the device as MAJOR:MINOR; "" if it is none of ours
}

func mounts() (all []mount, err error) {
	b, err := os.ReadFile("/proc/thread-self/mountinfo")
	unescape := strings.NewReplacer(`\040`, " ", `\011`, "\t", `\012`, "\n", `\134`, `\`)
	for line := range strings.Lines(string(b)) {
		if f := strings.Fields(line); len(f) > 4 {
			m := mount{point: unescape.Replace(f[4])}
			if strings.Contains(line, " - fuse.everpage ") {
				m.device = f[2]
			}
			all = append(all, m)
		}
	}
	return all, err
}

// deviceOf is the number of the device that is mounted at a place; "" if it is none of ours.
func deviceOf(point string) (device string, err error) {
	dir, err := filepath.EvalSymlinks(filepath.Dir(point)) // the kernel knows a mount by this path
	if err != nil {
		return "", err
	}
	all, err := mounts()
	for _, m := range all {
		if m.point == filepath.Join(dir, filepath.Base(point)) {
			device = m.device
		}
	}
	return device, err
}

// IsMounted reports whether an overlay is mounted at a directory, even if its process is dead.
func IsMounted(point string) bool {
	device, _ := deviceOf(point)
	return device != ""
}

// IsMountPoint reports whether any file system is mounted at an absolute path without symbolic links.
func IsMountPoint(dir string) (bool, error) {
	all, err := mounts()
	return slices.ContainsFunc(all, func(m mount) bool { return m.point == dir }), err
}

// isWithinMount reports whether an absolute path is that of an overlay's mount point, or lies below one.
func isWithinMount(path string) bool {
	all, _ := mounts() // without the table, mounting fails as well
	return slices.ContainsFunc(all, func(m mount) bool { return m.device != "" && strings.HasPrefix(filepath.Clean(path)+"/", m.point+"/") })
}
