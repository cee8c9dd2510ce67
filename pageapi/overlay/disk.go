package overlay

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"syscall"
	"time"

	waldisk "everpage/wal/disk"
)

// disk is the directory that the overlay lies in. Names are below it. No link leads out of it: who owns the directory may put one there at any time, and this process may
// be root. Tests have one that loses what was not synced.
type disk interface {
	open(name string, flag int, mode fs.FileMode) (file, error)
	lstat(name string) (syscall.Stat_t, error)
	readDir(name string) ([]Name, error)
	mkdir(name string, mode fs.FileMode) error
	remove(name string) error
	rename(from, to string) error
	symlink(target, name string) error
	link(from, to string) error
	mknod(name string, mode uint32) error
	readlink(name string) (string, error)
	chtimes(name string, accessed, modified time.Time) error // of a link itself; a zero time is left as it is
	chmod(name string, mode fs.FileMode) error
	chown(name string, uid, gid int) error
	syncDir(name string) error
	// space tells the bytes that are free for this process, and those together with the used ones, as df counts them.
	space() (free, all uint64, err error)
	close() error
}

type file interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Truncate(size int64) error
	Chmod(mode fs.FileMode) error
	Chown(uid, gid int) error
	chtimes(accessed, modified time.Time) error
	Sync() error
	syncData() error
	writeBack() error // waits for the disk to take the written pages, but does not make them durable
	startWriteback(offset, n int64)
	writebackError() error // reports once that the kernel could not write some of the file, and starts no I/O
	tryLock() error
	uncache() // has the kernel write the file's pages, and drop those that are written
	disableReadAhead()
	stat() (syscall.Stat_t, error)
	Fd() uintptr
	allocate(offset, n int64, keepSize bool) error
	punch(offset, n int64) error // deallocates a range, which then reads as zeros
}

type rootDisk struct{ *os.Root }

type rootFile struct{ *os.File }

func openDisk(dir string) (disk, error) {
	root, err := os.OpenRoot(dir)
	return rootDisk{root}, err
}

func (d rootDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	f, err := d.OpenFile(name, flag, mode)
	if err != nil {
		return nil, err
	}
	return rootFile{f}, nil
}

func (d rootDisk) lstat(name string) (syscall.Stat_t, error) {
	info, err := d.Lstat(name)
	if err != nil {
		return syscall.Stat_t{}, err
	}
	return *info.Sys().(*syscall.Stat_t), nil
}

func (d rootDisk) readDir(name string) ([]Name, error) {
	entries, err := fs.ReadDir(d.FS(), name)
	names := make([]Name, len(entries))
	for i, e := range entries {
		names[i] = Name{e.Name(), modeOf(e.Type())}
	}
	return names, err
}

func modeOf(m fs.FileMode) uint32 {
	switch m.Type() {
	case fs.ModeDir:
		return syscall.S_IFDIR
	case fs.ModeSymlink:
		return syscall.S_IFLNK
	case fs.ModeSocket:
		return syscall.S_IFSOCK
	case fs.ModeNamedPipe:
		return syscall.S_IFIFO
	}
	return syscall.S_IFREG
}

func (d rootDisk) mkdir(name string, mode fs.FileMode) error { return d.Mkdir(name, mode) }
func (d rootDisk) remove(name string) error                  { return d.Remove(name) }

func (d rootDisk) symlink(target, name string) error         { return d.Symlink(target, name) }
func (d rootDisk) link(from, to string) error                { return d.Link(from, to) }
func (d rootDisk) readlink(name string) (string, error)      { return d.Readlink(name) }
func (d rootDisk) chmod(name string, mode fs.FileMode) error { return d.Chmod(name, mode) }
func (d rootDisk) chown(name string, uid, gid int) error     { return d.Lchown(name, uid, gid) }
func (d rootDisk) close() error                              { return d.Close() }

func (d rootDisk) syncDir(name string) error {
	f, err := d.Open(name)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func (d rootDisk) space() (free, all uint64, err error) {
	f, err := d.Open(".")
	if err != nil {
		return 0, 0, err
	}
	defer f.Close()
	var st syscall.Statfs_t
	err = syscall.Fstatfs(int(f.Fd()), &st)
	return st.Bavail * uint64(st.Bsize), (st.Blocks - st.Bfree + st.Bavail) * uint64(st.Bsize), err
}

// WriteAt also counts the bytes that were written before an error, which os.File does not.
func (f rootFile) WriteAt(p []byte, offset int64) (written int, err error) {
	conn, err := f.SyscallConn()
	if err != nil {
		return 0, err
	}
	closedErr := conn.Control(func(fd uintptr) {
		for written < len(p) && (err == nil || err == syscall.EINTR) {
			var n int
			n, err = syscall.Pwrite(int(fd), p[written:], offset+int64(written))
			written += max(n, 0)
		}
	})
	if err != nil {
		return written, &fs.PathError{Op: "write", Path: f.Name(), Err: err}
	}
	return written, closedErr
}

func (f rootFile) syncData() error { return waldisk.SyncData(f.File) }

func (f rootFile) startWriteback(offset, n int64) { waldisk.StartWriteback(f.File, offset, n) }

func (f rootFile) tryLock() error { return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) }

func (f rootFile) uncache() { waldisk.Uncache(f.File) }

func (f rootFile) stat() (st syscall.Stat_t, err error) { return st, syscall.Fstat(int(f.Fd()), &st) }

func (f rootFile) allocate(offset, n int64, keepSize bool) error {
	return waldisk.Allocate(f.File, offset, n, keepSize)
}

func (f rootFile) punch(offset, n int64) error { return waldisk.PunchHole(f.File, offset, n) }

// unsyncedDisk leaves it to others to make durable what is written.
type unsyncedDisk struct{ disk }

type unsyncedFile struct{ file }

func (d unsyncedDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	f, err := d.disk.open(name, flag, mode)
	return unsyncedFile{f}, err
}

func (unsyncedDisk) syncDir(string) error { return nil }
func (unsyncedFile) Sync() error          { return nil }

// readFile reads all of a file.
func readFile(d disk, name string) ([]byte, error) {
	f, err := d.open(name, os.O_RDONLY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	st, err := f.stat()
	if err != nil {
		return nil, err
	}
	b := make([]byte, st.Size)
	_, err = io.ReadFull(io.NewSectionReader(f, 0, st.Size), b)
	return b, err
}

// replaceFile makes a file with a content durable, whole or not at all.
func replaceFile(d disk, name string, content []byte) error {
	f, err := d.open(name+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(content, 0)
	if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	if err := d.rename(name+".new", name); err != nil {
		return err
	}
	return syncParent(d, name)
}
