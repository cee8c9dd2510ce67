package disk

import (
	"errors"
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// tellsAll are the file systems of which syncfs tells each error, as Linux does since 5.8.
var tellsAll = map[int64]bool{unix.EXT4_SUPER_MAGIC: true, unix.XFS_SUPER_MAGIC: true, unix.BTRFS_SUPER_MAGIC: true}

// OpenBarriers opens barriers for the file systems that contain dirs. It returns nil if syncfs might not report a write
// error; the caller must then sync each file.
func OpenBarriers(dirs ...string) (b Barriers, err error) {
	var system unix.Utsname
	if err := unix.Uname(&system); err != nil {
		return nil, err
	}
	var major, minor int
	if _, err := fmt.Sscanf(unix.ByteSliceToString(system.Release[:]), "%d.%d", &major, &minor); err != nil || major < 5 || major == 5 && minor < 8 {
		return nil, nil
	}
	for _, dir := range dirs {
		var st unix.Statfs_t
		d, err := os.Open(dir)
		if err == nil {
			b = append(b, d)
			err = unix.Fstatfs(int(d.Fd()), &st)
		}
		if err != nil || !tellsAll[int64(st.Type)] {
			b.Close()
			return nil, err
		}
	}
	return b, nil
}

// Sync blocks until all writes are durable.
func (b Barriers) Sync() (err error) {
	for _, d := range b {
		err = errors.Join(err, unix.Syncfs(int(d.Fd())))
	}
	return err
}

// Direct preallocates a new file and enables direct I/O on it, and reports whether it succeeded. Offsets, lengths and
// buffer addresses must then be multiples of 4 KiB. It applies only to ext4 and XFS: other file systems stop
// compressing such files, or become slower.
func Direct(f *os.File, size int64) bool {
	var st unix.Statfs_t
	if unix.Fstatfs(int(f.Fd()), &st) != nil || st.Type != unix.EXT4_SUPER_MAGIC && st.Type != unix.XFS_SUPER_MAGIC || st.Bsize > 4<<10 {
		return false
	}
	if unix.Fallocate(int(f.Fd()), 0, 0, size) != nil {
		return false
	}
	_, err := unix.FcntlInt(f.Fd(), unix.F_SETFL, unix.O_DIRECT)
	return err == nil
}

// DirectBuffer allocates n bytes for direct I/O, in huge pages if available. A write then reaches the disk as one piece
// instead of one per 4 KiB, which was four times slower on a virtual disk.
func DirectBuffer(n int) []byte {
	const huge = 2 << 20
	b := make([]byte, n+2*huge)
	b = b[-uintptr(unsafe.Pointer(&b[0]))%huge:]
	b = b[:(n+huge-1)/huge*huge]
	// Small pages that the memory may have from an earlier use must go first. Both calls are only advice.
	_, _ = unix.Madvise(b, unix.MADV_DONTNEED), unix.Madvise(b, unix.MADV_HUGEPAGE)
	return b[:n]
}
