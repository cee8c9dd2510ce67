// Package ballast reserves disk space for the moment when the disk is full.
package ballast

import (
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// File takes disk space and releases it when the disk is full, so that Pebble can still write its manifest. A full disk
// is then an error for new tables, and does not end the process. It is safe for concurrent use.
type File struct {
	fs    vfs.FS
	dir   string
	bytes int64
	log   *slog.Logger

	mu    sync.Mutex
	taken bool
}

// New returns a ballast file of the given size in a directory. It adopts the file of an earlier run, and otherwise takes
// no space before Take.
func New(fs vfs.FS, dir string, bytes int64, log *slog.Logger) *File {
	b := &File{fs: fs, dir: dir, bytes: bytes, log: log}
	info, err := fs.Stat(b.path())
	b.taken = err == nil && info.Size() == bytes
	return b
}

func (b *File) path() string { return b.fs.PathJoin(b.dir, "RESERVE") }

// available returns the free disk space. ok is false if the file system does not report it.
func (b *File) available() (n uint64, ok bool) {
	u, err := b.fs.GetDiskUsage(b.dir)
	return u.AvailBytes, err == nil
}

// Usable returns the free disk space together with what Release would add. ok is false if the file system does not report it.
func (b *File) Usable() (n uint64, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n, ok = b.available()
	if b.taken {
		n += uint64(b.bytes)
	}
	return n, ok
}

// Take reserves the space if at least four times as much is free.
func (b *File) Take() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if n, ok := b.available(); b.bytes == 0 || b.taken || !ok || n < 4*uint64(b.bytes) {
		return
	}
	f, err := b.fs.Create(b.path(), vfs.WriteCategoryUnspecified)
	if err != nil {
		b.log.Warn("could not reserve disk space", "err", err)
		return
	}
	buf := make([]byte, 1<<20)
	for left := b.bytes; left > 0 && err == nil; left -= int64(len(buf)) {
		_, err = f.Write(buf[:min(int64(len(buf)), left)])
	}
	if err = errors.Join(err, f.Close()); err != nil {
		b.log.Warn("could not reserve disk space", "err", err)
		b.fs.Remove(b.path())
		return
	}
	b.taken = true
}

// Release frees the space that Take reserved.
func (b *File) Release() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.taken {
		b.log.Error("the disk is full: released the reserved space", "dir", b.dir, "bytes", b.bytes)
		b.fs.Remove(b.path())
		b.taken = false
	}
}

// Room returns an error unless n bytes are free in addition to the reserve. It restores a released reserve if possible.
func (b *File) Room(n int64) error {
	have, ok := b.available()
	if !ok || b.bytes == 0 {
		return nil
	}
	b.mu.Lock()
	want := uint64(n)
	if !b.taken {
		want += uint64(b.bytes)
	}
	b.mu.Unlock()
	if have < want {
		return fmt.Errorf("disk full: %d bytes are free in %s, but %d are required: %w", have, b.dir, want, syscall.ENOSPC)
	}
	b.Take()
	return nil
}
