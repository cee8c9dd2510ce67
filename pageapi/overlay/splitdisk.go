package overlay

import (
	"errors"
	"io/fs"
	"strings"
	"sync"
	"syscall"
	"time"

	"everpage/wal/pg"
)

// splitDisk sends the names below the links of tablespaces to their own directories.
type splitDisk struct {
	disk

	mu          sync.RWMutex
	tablespaces map[string]disk // by the prefix of their names
	locations   map[pg.Oid]string
}

func (s *splitDisk) add(oid pg.Oid, location string, d disk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tablespaces[tablespaceLink(oid)+"/"] = d
	s.locations[oid] = location
}

func (s *splitDisk) route(name string) (disk, string) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for prefix, d := range s.tablespaces {
		if rest, below := strings.CutPrefix(name, prefix); below {
			return d, rest
		}
	}
	return s.disk, name
}

func (s *splitDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	d, name := s.route(name)
	return d.open(name, flag, mode)
}

func (s *splitDisk) lstat(name string) (syscall.Stat_t, error) {
	d, name := s.route(name)
	return d.lstat(name)
}

func (s *splitDisk) readDir(name string) ([]Name, error) {
	d, name := s.route(name)
	return d.readDir(name)
}

func (s *splitDisk) mkdir(name string, mode fs.FileMode) error {
	d, name := s.route(name)
	return d.mkdir(name, mode)
}

func (s *splitDisk) remove(name string) error {
	d, name := s.route(name)
	return d.remove(name)
}

func (s *splitDisk) rename(from, to string) error {
	source, from := s.route(from)
	target, to := s.route(to)
	if source != target {
		return &fs.PathError{Op: "rename", Path: from, Err: syscall.EXDEV}
	}
	return source.rename(from, to)
}

func (s *splitDisk) link(from, to string) error {
	source, from := s.route(from)
	target, to := s.route(to)
	if source != target {
		return &fs.PathError{Op: "link", Path: from, Err: syscall.EXDEV}
	}
	return source.link(from, to)
}

func (s *splitDisk) mknod(name string, mode uint32) error {
	d, name := s.route(name)
	return d.mknod(name, mode)
}

func (s *splitDisk) chtimes(name string, accessed, modified time.Time) error {
	d, name := s.route(name)
	return d.chtimes(name, accessed, modified)
}

func (s *splitDisk) symlink(target, name string) error {
	d, name := s.route(name)
	return d.symlink(target, name)
}

func (s *splitDisk) readlink(name string) (string, error) {
	d, name := s.route(name)
	return d.readlink(name)
}

func (s *splitDisk) chmod(name string, mode fs.FileMode) error {
	d, name := s.route(name)
	return d.chmod(name, mode)
}

func (s *splitDisk) chown(name string, uid, gid int) error {
	d, name := s.route(name)
	return d.chown(name, uid, gid)
}

func (s *splitDisk) syncDir(name string) error {
	d, name := s.route(name)
	return d.syncDir(name)
}

func (s *splitDisk) close() error {
	errs := []error{s.disk.close()}
	for _, d := range s.tablespaces {
		errs = append(errs, d.close())
	}
	return errors.Join(errs...)
}
