// Package disk replaces files durably, and measures what lies on disk.
package disk

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Sync fsyncs a directory: what was made, renamed or removed in it stays so over a power loss.
func Sync(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Replace gives a file new content, as a whole: whatever goes wrong, the file has either all of the old content or all of the new. Once Replace has returned
// without an error, the new content survives a power loss. The file may hold a password, so nobody else may read it.
func Replace(path string, b []byte) error {
	if err := swap(path, b, (*os.File).Sync); err != nil {
		return err
	}
	return Sync(filepath.Dir(path))
}

// Swap does the same for a file that is of no use after a power loss: it may be damaged then.
func Swap(path string, b []byte) error {
	return swap(path, b, func(*os.File) error { return nil })
}

func swap(path string, b []byte, flush func(*os.File) error) error {
	f, err := os.OpenFile(path+".new", os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err := errors.Join(err, flush(f), f.Close()); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// syncAtOnce is how many files are synced at a time: most of it is waiting, and the file system writes its log once for several.
const syncAtOnce = 16

// SyncAll fsyncs a directory with all that is in it. What vanishes meanwhile doesn't count. It follows no link out of the directory.
func SyncAll(dir string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	names := make(chan string)
	errs := make([]error, syncAtOnce)
	var all sync.WaitGroup
	for i := range errs {
		all.Go(func() {
			for name := range names {
				errs[i] = errors.Join(errs[i], syncIn(root, name))
			}
		})
	}
	err = fs.WalkDir(root.FS(), ".", func(name string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil && (e.IsDir() || e.Type().IsRegular()) {
			names <- name
		}
		return err
	})
	close(names)
	all.Wait()
	return errors.Join(append(errs, err)...)
}

func syncIn(root *os.Root, name string) error {
	f, err := root.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // whatever has the name by now, it is not waited for
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// Free is the space that is left where a path lies.
func Free(path string) (uint64, error) {
	var fs syscall.Statfs_t
	err := syscall.Statfs(path, &fs)
	return fs.Bavail * uint64(fs.Bsize), err
}

// Size is that of the file system where a path lies.
func Size(path string) (uint64, error) {
	var fs syscall.Statfs_t
	err := syscall.Statfs(path, &fs)
	return fs.Blocks * uint64(fs.Bsize), err
}

// Length adds up the files of a directory; what vanishes meanwhile doesn't count.
func Length(dir string) int64 {
	var sum int64
	filepath.WalkDir(dir, func(_ string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil
		}
		if info, err := d.Info(); err == nil {
			sum += info.Size()
		}
		return nil
	})
	return sum
}

// Used is the disk space that a directory takes.
func Used(dir string) (sum int64) {
	seen := map[uint64]bool{} // files with several names
	filepath.WalkDir(dir, func(_ string, d os.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil
		}
		info, err := d.Info()
		if err != nil {
			return nil // it went meanwhile
		}
		st, ok := info.Sys().(*syscall.Stat_t)
		switch {
		case !ok:
			sum += info.Size()
		case st.Nlink > 1 && seen[st.Ino]:
		default:
			seen[st.Ino] = st.Nlink > 1
			sum += st.Blocks * 512
		}
		return nil
	})
	return sum
}

// Barriers make durable all that is written to some file systems after they were opened. For many files that takes a fraction of the time of an fsync of each.
type Barriers []*os.File

// tellsAll are the file systems of which syncfs tells each error, as Linux does since 5.8.
var tellsAll = map[int64]bool{unix.EXT4_SUPER_MAGIC: true, unix.XFS_SUPER_MAGIC: true, unix.BTRFS_SUPER_MAGIC: true}

// OpenBarriers opens those of the file systems that directories lie on; nil where an error of one might stay unheard, so that each file must be synced.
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

// Sync waits until all is on disk.
func (b Barriers) Sync() (err error) {
	for _, d := range b {
		err = errors.Join(err, unix.Syncfs(int(d.Fd())))
	}
	return err
}

// Close ends their use.
func (b Barriers) Close() {
	for _, d := range b {
		_ = d.Close() // nothing was written through it
	}
}

// Direct reserves the space of a new file, and has writes to it bypass the page cache. It tells whether it could. Offsets, lengths and the addresses of buffers
// must then be multiples of 4 KiB. It leaves alone what is not on ext4 or XFS: other file systems stop compressing such files, or get slower.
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

// DirectBuffer makes a buffer of n bytes for files that are Direct. It lies in huge pages where the kernel has some. A write then reaches the disk in one piece instead of
// one for each 4 KiB, which took a virtual disk four times as long.
func DirectBuffer(n int) []byte {
	const huge = 2 << 20
	b := make([]byte, n+2*huge)
	b = b[-uintptr(unsafe.Pointer(&b[0]))%huge:]
	b = b[:(n+huge-1)/huge*huge]
	// Small pages that the memory may have from an earlier use must go first. Both calls are only advice.
	_, _ = unix.Madvise(b, unix.MADV_DONTNEED), unix.Madvise(b, unix.MADV_HUGEPAGE)
	return b[:n]
}
