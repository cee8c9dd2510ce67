package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"strings"
	"syscall"

	"everpage/wal/pg"
)

// A tablespace with a location of its own is a link in pg_tblspc, as usual. Its files are in LOCATION/.everpage, and are
// mounted at LOCATION. A server that follows the link while nothing is mounted finds no files, rather than sparse ones.

func tablespaceLink(oid pg.Oid) string { return fmt.Sprint("pg_tblspc/", oid) }

// TablespaceRoot returns the path by which a Dir knows the directory that a tablespace's link leads to.
func TablespaceRoot(oid pg.Oid) string { return tablespaceLink(oid) + "/." }

// Tablespaces returns the locations at which tablespaces must be mounted.
func (d *Dir) Tablespaces() map[pg.Oid]string { return maps.Clone(d.origin.Tablespaces) }

// openOwned opens a directory of the server's account. That account may be able to replace the directory by a link,
// which must not lead root to somebody else's files.
func openOwned(dir string, uid int) (disk, error) {
	d, err := openDisk(dir)
	if err != nil || os.Geteuid() != 0 || uid == 0 {
		return d, err
	}
	st, err := d.lstat(".")
	if err == nil && int(st.Uid) != uid {
		err = fmt.Errorf("%s belongs to user %d, not to user %d", dir, st.Uid, uid)
	}
	if err != nil {
		return nil, errors.Join(err, d.close())
	}
	return d, nil
}

// hideTablespace moves the files of a new tablespace to LOCATION/.everpage.
func hideTablespace(location string, major pg.Major, uid, gid int) error {
	d, err := openOwned(location, uid)
	if err != nil {
		return err
	}
	defer d.close()
	if err := d.mkdir(metaDir, 0o700); err != nil {
		return err
	}
	if err := d.chown(metaDir, uid, gid); err != nil {
		return err
	}
	name := major.TablespaceVersionDir()
	return d.rename(name, path.Join(metaDir, name))
}

// revealTablespace undoes hideTablespace, and can be repeated. Unless complete, the sparse files of the server's own major
// version stay hidden. Others may be there after pg_upgrade.
func revealTablespace(location string, major pg.Major, uid int, complete bool) error {
	d, err := openOwned(location, uid)
	if err != nil {
		return err
	}
	defer d.close()
	own := major.TablespaceVersionDir()
	names, err := d.readDir(metaDir)
	if errors.Is(err, fs.ErrNotExist) { // either that was done, or the tablespace's disk is not mounted
		_, err = d.lstat(own)
		return err
	}
	if err != nil {
		return err
	}
	empty := true
	for _, n := range names {
		if n.Name == own && !complete {
			empty = false
		} else if err := d.rename(path.Join(metaDir, n.Name), n.Name); err != nil {
			return err
		}
	}
	if empty {
		if err := d.remove(metaDir); err != nil {
			return err
		}
	}
	return d.syncDir(".")
}

// HasTablespace reports whether a tablespace has not been dropped.
func (d *Dir) HasTablespace(oid pg.Oid) bool {
	_, err := d.disk.lstat(tablespaceLink(oid))
	return !errors.Is(err, fs.ErrNotExist)
}

// dropped reports whether a tablespace no longer exists, given the error of opening its location.
func dropped(main disk, oid pg.Oid, err error) bool {
	_, linkErr := main.lstat(tablespaceLink(oid))
	return errors.Is(err, fs.ErrNotExist) && errors.Is(linkErr, fs.ErrNotExist)
}

// openTablespaces joins the overlay's directory with those of its tablespaces, and deletes dropped ones from locations.
func openTablespaces(main disk, locations map[pg.Oid]string, uid int) (disk, error) {
	if len(locations) == 0 {
		return main, nil
	}
	all := splitDisk{disk: main, tablespaces: map[string]disk{}}
	for oid, location := range locations {
		d, err := openOwned(path.Join(location, metaDir), uid)
		if dropped(main, oid, err) {
			delete(locations, oid)
			continue
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("could not open tablespace %d: %w", oid, err), all.close())
		}
		all.tablespaces[tablespaceLink(oid)+"/"] = d
	}
	return all, nil
}

// splitDisk sends the names below the links of tablespaces to their own directories.
type splitDisk struct {
	disk
	tablespaces map[string]disk // by the prefix of their names
}

func (s splitDisk) route(name string) (disk, string) {
	for prefix, d := range s.tablespaces {
		if rest, below := strings.CutPrefix(name, prefix); below {
			return d, rest
		}
	}
	return s.disk, name
}

func (s splitDisk) open(name string, flag int, mode fs.FileMode) (file, error) {
	d, name := s.route(name)
	return d.open(name, flag, mode)
}

func (s splitDisk) lstat(name string) (syscall.Stat_t, error) {
	d, name := s.route(name)
	return d.lstat(name)
}

func (s splitDisk) readDir(name string) ([]Name, error) {
	d, name := s.route(name)
	return d.readDir(name)
}

func (s splitDisk) mkdir(name string, mode fs.FileMode) error {
	d, name := s.route(name)
	return d.mkdir(name, mode)
}

func (s splitDisk) remove(name string) error {
	d, name := s.route(name)
	return d.remove(name)
}

func (s splitDisk) rename(from, to string) error {
	source, from := s.route(from)
	target, to := s.route(to)
	if source != target {
		return &fs.PathError{Op: "rename", Path: from, Err: syscall.EXDEV}
	}
	return source.rename(from, to)
}

func (s splitDisk) symlink(target, name string) error {
	d, name := s.route(name)
	return d.symlink(target, name)
}

func (s splitDisk) readlink(name string) (string, error) {
	d, name := s.route(name)
	return d.readlink(name)
}

func (s splitDisk) chmod(name string, mode fs.FileMode) error {
	d, name := s.route(name)
	return d.chmod(name, mode)
}

func (s splitDisk) chown(name string, uid, gid int) error {
	d, name := s.route(name)
	return d.chown(name, uid, gid)
}

func (s splitDisk) syncDir(name string) error {
	d, name := s.route(name)
	return d.syncDir(name)
}

func (s splitDisk) close() error {
	errs := []error{s.disk.close()}
	for _, d := range s.tablespaces {
		errs = append(errs, d.close())
	}
	return errors.Join(errs...)
}
