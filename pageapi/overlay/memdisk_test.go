package overlay

import (
	"errors"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"
)

// memDisk is a disk that can lose its power. What was not synced is then lost in part: of each block of a file either the old or the new content is there, and of
// changes to directories, which reach a disk in their order, only the first ones, unless the directory was synced.
type memDisk struct {
	mu   sync.Mutex
	root *inode
	time int // counts changes of directories
	free int // of 100 bytes

	syncErr    error  // of each file
	beforeSync func() // of a file; nil: nothing
}

type inode struct {
	mode         uint32
	data, synced []byte            // of a file
	link         string            // of a link
	names        map[string]*inode // of a directory
	past         []moment          // what it was, from its last sync on
}

type moment struct {
	time  int
	names map[string]*inode
}

const blockSize = 4096

func newMemDisk() *memDisk { return &memDisk{root: newDir(), free: 100} }

func newDir() *inode { return &inode{mode: syscall.S_IFDIR, names: map[string]*inode{}} }

// crashed is what is found after the power was lost.
func (d *memDisk) crashed(r *rand.Rand) *memDisk {
	d.mu.Lock()
	defer d.mu.Unlock()
	until := r.IntN(d.time + 1)
	seen := map[*inode]*inode{}
	var recover func(*inode) *inode
	recover = func(n *inode) *inode {
		if seen[n] != nil {
			return seen[n]
		}
		c := &inode{mode: n.mode, link: n.link}
		seen[n] = c
		if n.names == nil {
			c.data = append([]byte(nil), n.synced...)
			if len(n.data) != len(n.synced) && r.IntN(2) == 0 {
				c.data = append([]byte(nil), n.data...)
				copy(c.data, n.synced)
				clear(c.data[min(len(n.synced), len(c.data)):])
			}
			for at := 0; at < len(c.data); at += blockSize {
				if r.IntN(2) == 0 && at < len(n.data) {
					copy(c.data[at:min(at+blockSize, len(c.data))], n.data[at:])
				}
			}
			c.synced = append([]byte(nil), c.data...)
			return c
		}
		names := map[string]*inode{}
		for i, m := range n.past {
			if i == 0 || m.time <= until {
				names = m.names
			}
		}
		c.names = map[string]*inode{}
		for _, name := range slices.Sorted(maps.Keys(names)) {
			c.names[name] = recover(names[name])
		}
		c.past = []moment{{0, maps.Clone(c.names)}}
		return c
	}
	return &memDisk{root: recover(d.root), free: d.free}
}

// changed notes what a directory has become.
func (d *memDisk) changed(dir *inode) {
	d.time++
	if len(dir.past) == 0 {
		dir.past = []moment{{0, map[string]*inode{}}}
	}
	dir.past = append(dir.past, moment{d.time, maps.Clone(dir.names)})
}

func (d *memDisk) find(name string) (*inode, error) {
	n := d.root
	for part := range strings.SplitSeq(name, "/") {
		if part == "." {
			continue
		}
		if n = n.names[part]; n == nil {
			return nil, &fs.PathError{Op: "find", Path: name, Err: syscall.ENOENT}
		}
	}
	return n, nil
}

// change calls fn with a name's directory.
func (d *memDisk) change(name string, fn func(dir *inode, base string) error) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	dir, err := d.find(path.Dir(name))
	if err != nil {
		return err
	}
	if err := fn(dir, path.Base(name)); err != nil {
		return &fs.PathError{Op: "change", Path: name, Err: err}
	}
	d.changed(dir)
	return nil
}

func (d *memDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	d.mu.Lock()
	n, err := d.find(name)
	d.mu.Unlock()
	switch {
	case err != nil && flag&os.O_CREATE == 0:
		return nil, err
	case err != nil:
		n = &inode{mode: syscall.S_IFREG | uint32(mode)}
		if err := d.change(name, func(dir *inode, base string) error { dir.names[base] = n; return nil }); err != nil {
			return nil, err
		}
	case flag&os.O_EXCL != 0:
		return nil, syscall.EEXIST
	}
	f := &memFile{d, n}
	if flag&os.O_TRUNC != 0 {
		return f, f.Truncate(0)
	}
	return f, nil
}

func (d *memDisk) lstat(name string) (syscall.Stat_t, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.find(name)
	if err != nil {
		return syscall.Stat_t{}, err
	}
	return syscall.Stat_t{Mode: n.mode, Size: int64(len(n.data)), Blocks: int64(len(n.data) / 512), Nlink: 1}, nil
}

func (d *memDisk) readDir(name string) ([]Name, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.find(name)
	if err != nil {
		return nil, err
	}
	var names []Name
	for name, child := range n.names {
		names = append(names, Name{name, child.mode & syscall.S_IFMT})
	}
	return names, nil
}

func (d *memDisk) add(name string, n *inode) error {
	return d.change(name, func(dir *inode, base string) error {
		if dir.names[base] != nil {
			return syscall.EEXIST
		}
		dir.names[base] = n
		return nil
	})
}

func (d *memDisk) mkdir(name string, _ fs.FileMode) error { return d.add(name, newDir()) }

func (d *memDisk) symlink(target, name string) error {
	return d.add(name, &inode{mode: syscall.S_IFLNK, link: target})
}

func (d *memDisk) readlink(name string) (string, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.find(name)
	if err != nil {
		return "", err
	}
	return n.link, nil
}

func (d *memDisk) remove(name string) error {
	return d.change(name, func(dir *inode, base string) error {
		switch n := dir.names[base]; {
		case n == nil:
			return syscall.ENOENT
		case len(n.names) > 0:
			return syscall.ENOTEMPTY
		}
		delete(dir.names, base)
		return nil
	})
}

func (d *memDisk) rename(from, to string) error {
	var n *inode
	err := d.change(from, func(dir *inode, base string) error {
		if n = dir.names[base]; n == nil {
			return syscall.ENOENT
		}
		delete(dir.names, base)
		if path.Dir(from) == path.Dir(to) { // at once
			dir.names[path.Base(to)] = n
		}
		return nil
	})
	if err != nil || path.Dir(from) == path.Dir(to) {
		return err
	}
	return d.change(to, func(dir *inode, base string) error { dir.names[base] = n; return nil })
}

func (d *memDisk) chmod(string, fs.FileMode) error { return nil }
func (d *memDisk) chown(string, int, int) error    { return nil }
func (d *memDisk) close() error                    { return nil }

func (d *memDisk) space() (free, all uint64, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return uint64(d.free), 100, nil
}

func (d *memDisk) syncDir(name string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := d.find(name)
	if err != nil {
		return err
	}
	n.past = []moment{{0, maps.Clone(n.names)}}
	return nil
}

type memFile struct {
	d *memDisk
	n *inode
}

func (f *memFile) ReadAt(p []byte, offset int64) (int, error) {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	if offset >= int64(len(f.n.data)) {
		return 0, io.EOF
	}
	n := copy(p, f.n.data[offset:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *memFile) WriteAt(p []byte, offset int64) (int, error) {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	f.resize(max(len(f.n.data), int(offset)+len(p)))
	return copy(f.n.data[offset:], p), nil
}

func (f *memFile) resize(size int) {
	f.n.data = append(f.n.data[:min(size, len(f.n.data))], make([]byte, max(size-len(f.n.data), 0))...)
}

func (f *memFile) Truncate(size int64) error {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	f.resize(int(size))
	return nil
}

func (f *memFile) Sync() error {
	if f.d.beforeSync != nil {
		f.d.beforeSync()
	}
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	if f.d.syncErr != nil {
		return f.d.syncErr
	}
	f.n.synced = append([]byte(nil), f.n.data...)
	return nil
}

func (f *memFile) writeBack() error {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	return f.d.syncErr
}

func (f *memFile) writebackError() error { return f.writeBack() }
func (f *memFile) tryLock() error        { return nil }

func (f *memFile) startWriteback(int64, int64) {}

func (f *memFile) stat() (syscall.Stat_t, error) {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	return syscall.Stat_t{Mode: f.n.mode, Size: int64(len(f.n.data)), Nlink: 1}, nil
}

func (f *memFile) allocate(offset, n int64, keepSize bool) error {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	if !keepSize {
		f.resize(max(len(f.n.data), int(offset+n)))
	}
	return nil
}

func (f *memFile) uncache()                {}
func (f *memFile) disableReadAhead()       {}
func (f *memFile) syncData() error         { return f.Sync() }
func (f *memFile) Close() error            { return nil }
func (f *memFile) Chmod(fs.FileMode) error { return nil }
func (f *memFile) Chown(int, int) error    { return nil }

func (f *memFile) punch(offset, n int64) error {
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	size := int64(len(f.n.data))
	clear(f.n.data[min(offset, size):min(offset+n, size)])
	return nil
}

// Links, special files and times are tested on a real file system, in package fusefs.

func (d *memDisk) link(string, string) error                  { return errors.ErrUnsupported }
func (d *memDisk) mknod(string, uint32) error                 { return errors.ErrUnsupported }
func (d *memDisk) chtimes(string, time.Time, time.Time) error { return errors.ErrUnsupported }
func (f *memFile) chtimes(time.Time, time.Time) error         { return errors.ErrUnsupported }
func (f *memFile) Fd() uintptr                                { return ^uintptr(0) }
