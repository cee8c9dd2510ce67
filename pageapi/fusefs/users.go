//go:build linux

package fusefs

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// inodeNumber puts a mount's tag into the upper half of its inode numbers. After a lazy unmount, nothing else tells which
// mount an open file belongs to: it has no path, and the kernel reuses the numbers of devices.
func inodeNumber(tag uint32, id uint64) uint64 { return uint64(tag)<<32 | uint64(uint32(id)) }

// tagOf returns 0 only for an empty label. Inode numbers stay positive for programs that take them as signed.
func tagOf(label string) uint32 {
	if label == "" {
		return 0
	}
	return crc32.ChecksumIEEE([]byte(label))>>2 | 1<<30
}

// Users lists the processes that work in, or have a file open in, the overlays that are mounted at some points, or one that
// was mounted with a label. It also finds them in containers, but only root sees those of other accounts. It sends no
// request to any mount, so that may be dead.
func Users(label string, points ...string) (pids []int) {
	var devices []string
	for _, point := range points {
		if device, _ := deviceOf(point); device != "" { // a point that cannot be resolved has no mount
			devices = append(devices, device)
		}
	}
	tag := uint64(tagOf(label))
	isInMount := func(link string) bool {
		var st unix.Statx_t
		if unix.Statx(unix.AT_FDCWD, link, unix.AT_STATX_DONT_SYNC, 0, &st) != nil || st.Dev_major != 0 {
			return false
		}
		return (tag != 0 && st.Ino>>32 == tag) || slices.Contains(devices, fmt.Sprint("0:", st.Dev_minor))
	}
	processes, _ := procfs.AllProcs() // then none is visible
	for _, process := range processes {
		dir := fmt.Sprint("/proc/", process.PID)
		links, _ := filepath.Glob(dir + "/fd/*") // the pattern is valid
		if slices.ContainsFunc(append(links, dir+"/cwd"), isInMount) {
			pids = append(pids, process.PID)
		}
	}
	return pids
}

// HasOtherLabel reports whether what is mounted at a point is known to have a different label. It sends no request either.
func HasOtherLabel(point, label string) bool {
	var st unix.Statx_t
	if !IsMounted(point) || unix.Statx(unix.AT_FDCWD, point, unix.AT_STATX_DONT_SYNC, 0, &st) != nil {
		return false
	}
	tag := uint32(st.Ino >> 32)
	return tag != 0 && tag != tagOf(label)
}

// sharesMounts reports whether a process is certain to see what this one mounts.
func sharesMounts(pid uint32) bool {
	theirs, theirErr := os.ReadFile(fmt.Sprintf("/proc/%d/mountinfo", pid))
	ours, ourErr := os.ReadFile("/proc/self/mountinfo")
	// The table begins with the ID of a mount, and each mount belongs to a single namespace.
	theirFirst, _, _ := bytes.Cut(theirs, []byte("\n"))
	ourFirst, _, _ := bytes.Cut(ours, []byte("\n"))
	return theirErr == nil && ourErr == nil && bytes.Equal(theirFirst, ourFirst)
}
