package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"

	"everpage/wal/pg"
)

// A tablespace with a location of its own is a link in pg_tblspc, as usual. Its files are in LOCATION/.everpage, and are
// mounted at LOCATION. A server that follows the link while nothing is mounted finds no files, rather than sparse ones.

func tablespaceLink(oid pg.Oid) string { return fmt.Sprint("pg_tblspc/", oid) }

// TablespaceRoot returns the path by which a Dir knows the directory that a tablespace's link leads to.
func TablespaceRoot(oid pg.Oid) string { return tablespaceLink(oid) + "/." }

// Tablespaces returns the locations at which tablespaces must be mounted.
func (d *Dir) Tablespaces() map[pg.Oid]string {
	d.spaces.mu.RLock()
	defer d.spaces.mu.RUnlock()
	return maps.Clone(d.spaces.locations)
}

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

// replaceOwned is replaceFile in a directory of the account uid.
func replaceOwned(dir string, uid int, name string, content []byte) error {
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	return replaceFile(d, name, content)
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
func (d *Dir) HasTablespace(oid pg.Oid) bool { return hasLink(d.disk, oid) }

func hasLink(main disk, oid pg.Oid) bool {
	_, err := main.lstat(tablespaceLink(oid))
	return !errors.Is(err, fs.ErrNotExist)
}

// dropped reports whether a tablespace no longer exists, given the error of opening its location.
func dropped(main disk, oid pg.Oid, err error) bool {
	return errors.Is(err, fs.ErrNotExist) && !hasLink(main, oid)
}

// locationReused reports whether a tablespace was dropped, and another one is to be mounted at its location. If all of them
// were dropped, that is the one with the highest OID.
func locationReused(main disk, oid pg.Oid, locations map[pg.Oid]string) bool {
	if hasLink(main, oid) {
		return false
	}
	for other, location := range locations {
		if location == locations[oid] && (other > oid || hasLink(main, other)) {
			return true
		}
	}
	return false
}

// openTablespaces joins the overlay's directory with those of its tablespaces, except for dropped ones.
func openTablespaces(main disk, locations map[pg.Oid]string, uid int) (*splitDisk, error) {
	all := &splitDisk{disk: main, tablespaces: map[string]disk{}, locations: map[pg.Oid]string{}}
	for oid, location := range locations {
		if locationReused(main, oid, locations) {
			continue
		}
		d, err := openOwned(path.Join(location, metaDir), uid)
		if dropped(main, oid, err) {
			continue
		}
		if err != nil {
			return nil, errors.Join(fmt.Errorf("could not open tablespace %d: %w", oid, err), all.close())
		}
		all.add(oid, location, d)
	}
	return all, nil
}
