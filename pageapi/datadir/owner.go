package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"everpage/wal/disk"
)

// Owner identifies an operating system account.
type Owner struct{ UID, GID int }

// Do runs fn with the owner's rights to files. Whoever owns a directory may swap a folder of it for a link at any
// moment: so the link leads nowhere that the owner could not write to without us. A nil Owner is whoever runs this.
func (o *Owner) Do(fn func() error) error {
	if o == nil {
		return fn()
	}
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // for good: the thread ends with the goroutine, and nobody else gets its rights
		if err := o.become(); err != nil {
			done <- fmt.Errorf("could not write files as user %d: %w", o.UID, err)
			return
		}
		done <- fn()
	}()
	return <-done
}

// Claim makes a directory for the owner alone, and those above it that are absent, which others may pass. One that exists is taken as it is.
func (o *Owner) Claim(dir string) error {
	made := func() error { return makeAll(dir) }
	err := o.Do(made)
	if o == nil || !errors.Is(err, fs.ErrPermission) {
		return err
	}
	if err := o.handOver(dir); err != nil {
		return err
	}
	return o.Do(made)
}

func makeAll(dir string) error {
	var absent []string
	for p := filepath.Dir(dir); ; p = filepath.Dir(p) {
		_, err := os.Stat(p)
		if err == nil {
			break
		}
		if !errors.Is(err, fs.ErrNotExist) || p == filepath.Dir(p) {
			return err
		}
		absent = append(absent, p)
	}
	if err := os.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	for _, p := range absent {
		if err := disk.Sync(filepath.Dir(p)); err != nil {
			return err
		}
	}
	return os.Chmod(dir, 0o700)
}

// syncDir makes a directory durable, also on a thread with an owner's rights. The owner may be allowed only to pass the
// directory above its own, and in a container root cannot lend it the right to read. Another goroutine then syncs
// that directory, because it has the rights of the process.
func syncDir(dir string) error {
	err := disk.Sync(dir)
	if !errors.Is(err, fs.ErrPermission) {
		return err
	}
	done := make(chan error, 1)
	go func() { done <- disk.Sync(dir + "/") }() // the slash keeps a link from leading to anything but a directory
	return <-done
}

// handOver gives the owner a directory that only root can make or give: the first one on the way to dir that is absent, or dir itself. Root goes only where nobody
// else can change the way.
func (o *Owner) handOver(dir string) error {
	path, way := "/", parts(dir)
	for links := 0; len(way) > 0; {
		next := filepath.Join(path, way[0])
		way = way[1:]
		info, err := os.Lstat(next)
		if errors.Is(err, fs.ErrNotExist) {
			if err := os.Mkdir(next, 0o755); err != nil {
				return err
			}
			return os.Lchown(next, o.UID, o.GID)
		}
		if err != nil {
			return err
		}
		if !rootsAlone(info) {
			return fmt.Errorf("user %d may not write to %s, and it is not safe for root to do so, because other users may change it: create %s for that user first", o.UID, next, dir)
		}
		if info.Mode().Type() != fs.ModeSymlink {
			path = next
			continue
		}
		target, err := os.Readlink(next)
		if links++; err != nil || links > maxLinks {
			return cmp.Or(err, fmt.Errorf("%s: too many levels of symbolic links", dir))
		}
		if !filepath.IsAbs(target) {
			target = filepath.Join(path, target)
		}
		path, way = "/", append(parts(target), way...)
	}
	return os.Lchown(path, o.UID, o.GID)
}

// maxLinks bounds the links that a path may lead through, as Linux does.
const maxLinks = 40

func parts(path string) []string {
	return strings.FieldsFunc(filepath.Clean(path), func(c rune) bool { return c == '/' })
}

// rootsAlone tells whether only root can put something else in the place of a file, and of what is below it.
func rootsAlone(info fs.FileInfo) bool {
	st, ok := info.Sys().(*syscall.Stat_t)
	open := info.IsDir() && info.Mode()&0o022 != 0 && info.Mode()&fs.ModeSticky == 0
	return ok && st.Uid == 0 && !open
}
