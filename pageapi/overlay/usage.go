package overlay

import (
	"errors"
	"io/fs"
	"os"
	"path"
	"regexp"
	"strings"
	"syscall"

	"everpage/wal/pg"
)

// Space is the disk space of an overlay in bytes, by kind.
type Space struct {
	Pages     int64 // of the main forks of WAL-logged relations
	Cache     int64
	WAL       int64
	Unlogged  int64
	Temporary int64 // files and relations
	Other     int64
}

var temporaryFile = regexp.MustCompile(`(^|/)pgsql_tmp|/t\d+_\d+[^/]*$`)

// Space measures the disk space that the overlay occupies. It visits all local files.
func (d *Dir) Space() (Space, error) {
	space := Space{Cache: d.CacheBytes()}
	err := d.walk(func(name string, bytes int64) {
		if bytes == 0 {
			return
		}
		d.noteResident(name)
		s, isRelation := d.rels.segmentOf(name)
		switch {
		case isRelation && d.hasInitFork(s):
			space.Unlogged += bytes
		case isRelation && s.Fork == pg.MainFork:
			space.Pages += bytes
		case isWAL(name):
			space.WAL += bytes
		case temporaryFile.MatchString(name):
			space.Temporary += bytes
		default:
			space.Other += bytes
		}
	})
	return space, err
}

func isWAL(name string) bool { return strings.HasPrefix(name, "pg_wal/") }

// Used returns the sum of Space.
func (d *Dir) Used() (int64, error) {
	s, err := d.Space()
	return s.Pages + s.Cache + s.WAL + s.Unlogged + s.Temporary + s.Other, err
}

// Allocated is like Used for an overlay that evicts, but costs nothing: it is updated with each change of a file. Some file
// systems, such as ZFS, account for a change only later. Each call of Space corrects that.
func (d *Dir) Allocated() int64 { return d.FileBytes() + d.CacheBytes() }

// FileBytes is Allocated without the cache.
func (d *Dir) FileBytes() int64 { return d.meter.total.Load() }

// CacheBytes returns the size of the cache of remote pages.
func (d *Dir) CacheBytes() int64 {
	all, _ := d.cache.size()
	return all
}

// HotCacheBytes returns the size of the cached pages that were used lately. They are the last that LimitCache discards.
func (d *Dir) HotCacheBytes() int64 {
	_, hot := d.cache.size()
	return hot
}

// LimitCache bounds the cache of remote pages.
func (d *Dir) LimitCache(bytes int64) { d.cache.setCapacity(bytes) }

// diskOf returns the directory that stores a tablespace.
func (d *Dir) diskOf(tablespace pg.Oid) disk {
	where, _ := d.spaces.route(TablespaceRoot(tablespace))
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

// StatfsOf returns statistics of the file system that stores a tablespace.
func (d *Dir) StatfsOf(tablespace pg.Oid) (st syscall.Statfs_t, err error) {
	f, err := d.diskOf(tablespace).open(".", os.O_RDONLY, 0)
	if err != nil {
		return st, err
	}
	defer f.Close()
	err = syscall.Fstatfs(int(f.Fd()), &st)
	return st, err
}

// walk calls fn with the name and the allocated bytes of each local file.
func (d *Dir) walk(fn func(name string, bytes int64)) error {
	for oid := range d.Tablespaces() {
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
		if name == reserveFile {
			continue
		}
		switch e.Mode {
		case syscall.S_IFDIR:
			if err := d.walkBelow(name, fn); err != nil {
				return err
			}
		case syscall.S_IFREG:
			bytes, err := d.meter.measure(func() (syscall.Stat_t, error) { return d.disk.lstat(name) })
			if ignoreMissing(err) != nil {
				return err
			}
			fn(name, bytes)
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
