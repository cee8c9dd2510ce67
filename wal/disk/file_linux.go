package disk

import (
	"os"

	"golang.org/x/sys/unix"
)

// Allocate reserves n bytes of a file from an offset on. With keepSize the file's length does not change.
func Allocate(f *os.File, offset, n int64, keepSize bool) error {
	var mode uint32
	if keepSize {
		mode = unix.FALLOC_FL_KEEP_SIZE
	}
	return unix.Fallocate(int(f.Fd()), mode, offset, n)
}

// SyncData makes a file's content durable, but not necessarily its times.
func SyncData(f *os.File) error { return unix.Fdatasync(int(f.Fd())) }

// StartWriteback advises the kernel to start writing n bytes from an offset on, or all of the rest if n is 0. It makes
// nothing durable; a later sync reports any error.
func StartWriteback(f *os.File, offset, n int64) {
	_ = unix.SyncFileRange(int(f.Fd()), offset, n, unix.SYNC_FILE_RANGE_WRITE)
}

// Uncache advises the kernel to drop a file's clean pages from its cache. The file may be closed concurrently.
func Uncache(f *os.File) {
	if raw, err := f.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { _ = unix.Fadvise(int(fd), 0, 0, unix.FADV_DONTNEED) })
	}
}

// PunchHole deallocates a range of a file, which then reads as zeros.
func PunchHole(f *os.File, offset, n int64) error {
	return unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, offset, n)
}
