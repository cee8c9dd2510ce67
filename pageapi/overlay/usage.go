package overlay

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"syscall"

	"everpage/wal/pg"
)

// Used measures the disk space that the overlay occupies, with its WAL and its cache.
func (d *Dir) Used() (int64, error) {
	used := d.CacheBytes()
	err := d.walk(func(_ string, bytes int64) { used += bytes })
	return used, err
}

// CacheBytes returns the size of the cache of remote pages.
func (d *Dir) CacheBytes() int64 { return d.kept.used() }

// LimitCache bounds the cache of remote pages.
func (d *Dir) LimitCache(bytes int64) { d.kept.setCapacity(bytes) }

// diskOf returns the directory that stores a tablespace.
func (d *Dir) diskOf(tablespace pg.Oid) disk {
	all, ok := d.disk.(splitDisk)
	if !ok {
		return d.disk
	}
	where, _ := all.route(TablespaceRoot(tablespace))
	return where
}

// Free returns the available bytes of the file system that stores a tablespace, and the number of its device.
func (d *Dir) Free(tablespace pg.Oid) (free int64, device uint64, err error) {
	where := d.diskOf(tablespace)
	st, err := where.lstat(".")
	if err != nil {
		return 0, 0, err
	}
	available, _, err := where.space()
	return int64(available), uint64(st.Dev), err
}

// StatfsOf is Statfs for the file system that stores a tablespace.
func (d *Dir) StatfsOf(tablespace pg.Oid) (st syscall.Statfs_t, err error) {
	if d.origin.Tablespaces[tablespace] == "" {
		return d.Statfs()
	}
	f, err := d.diskOf(tablespace).open(".", os.O_RDONLY, 0)
	if err != nil {
		return st, err
	}
	defer f.Close()
	err = syscall.Fstatfs(int(f.(rootFile).Fd()), &st)
	return st, err
}

// walk calls fn with the name and the allocated bytes of each local file.
func (d *Dir) walk(fn func(name string, bytes int64)) error {
	for oid := range d.origin.Tablespaces {
		if err := d.walkBelow(TablespaceRoot(oid), fn); err != nil {
			return err
		}
	}
	return d.walkBelow(".", fn)
}

func (d *Dir) walkBelow(dir string, fn func(name string, bytes int64)) error {
	entries, err := d.disk.readDir(dir)
	if err != nil {
		return ignoreMissing(err)
	}
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		switch e.Mode {
		case syscall.S_IFDIR:
			if err := d.walkBelow(name, fn); err != nil {
				return err
			}
		case syscall.S_IFREG:
			st, err := d.disk.lstat(name)
			if ignoreMissing(err) != nil {
				return err
			}
			fn(name, st.Blocks*512)
		}
	}
	return nil
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
