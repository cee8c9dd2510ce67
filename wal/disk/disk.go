// Package disk replaces files durably, and measures disk usage.
package disk

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"syscall"

	"github.com/google/renameio/v2"
)

// Sync fsyncs a directory, making creations, renames and removals in it durable.
func Sync(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// Replace atomically replaces the content of a file. On success, the new content survives a power loss. The file is
// readable only by its owner, because it may hold a password.
func Replace(path string, b []byte) error {
	return Write(path, 0o600, Bytes(b))
}

// Bytes returns the function that writes a content, for Write.
func Bytes(b []byte) func(io.Writer) error {
	return func(w io.Writer) error {
		_, err := w.Write(b)
		return err
	}
}

// Write is Replace with a mode, and a function that writes the content. Several processes may call it for one path at once.
func Write(path string, mode fs.FileMode, write func(io.Writer) error) error {
	dir := filepath.Dir(path)
	f, err := renameio.NewPendingFile(path, renameio.WithTempDir(dir), renameio.WithStaticPermissions(mode))
	if err != nil {
		return err
	}
	defer f.Cleanup()
	if err := write(f); err != nil {
		return err
	}
	if err := f.CloseAtomicallyReplace(); err != nil {
		return err
	}
	return Sync(dir)
}

// Swap is like Replace, but not durable: a power loss may corrupt the file.
func Swap(path string, b []byte) error {
	if err := os.WriteFile(path+".new", b, 0o600); err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// syncAtOnce is how many files are synced at a time: most of it is waiting, and the file system writes its log once for several.
const syncAtOnce = 16

// SyncAll fsyncs a directory recursively. It ignores files that are removed concurrently, and follows no link out of
// the directory.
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

// Free returns the available bytes on the file system that contains path.
func Free(path string) (uint64, error) {
	var fs syscall.Statfs_t
	err := syscall.Statfs(path, &fs)
	return fs.Bavail * uint64(fs.Bsize), err
}

// Size returns the size of the file system that contains path.
func Size(path string) (uint64, error) {
	var fs syscall.Statfs_t
	err := syscall.Statfs(path, &fs)
	return fs.Blocks * uint64(fs.Bsize), err
}

// Length returns the total length of the files in a directory, ignoring those that are removed concurrently.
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

// Used returns the disk space that a directory takes.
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

// Barriers sync whole file systems, covering all writes made since they were opened. For many files, this is much
// faster than an fsync of each.
type Barriers []*os.File

// Close releases the barriers.
func (b Barriers) Close() {
	for _, d := range b {
		_ = d.Close() // nothing was written through it
	}
}

// Create is Replace for a file whose directory may not exist yet.
func Create(path string, b []byte) error {
	dir := filepath.Dir(path)
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, os.ErrExist) {
		return err
	}
	if err := Sync(filepath.Dir(dir)); err != nil {
		return err
	}
	return Replace(path, b)
}
