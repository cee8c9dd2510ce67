package overlay

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path"
	"syscall"

	"everpage/wal/pg"
)

// TablespaceOfLink returns the tablespace whose link has a path.
func TablespaceOfLink(p string) (oid pg.Oid, ok bool) {
	_, err := fmt.Sscanf(p, "pg_tblspc/%d", &oid)
	return oid, err == nil && p == tablespaceLink(oid)
}

// AdoptTablespace makes a new tablespace part of an overlay that evicts, so that the limit covers it. It is called before the
// server's link is created. If it returns true, the caller must mount the tablespace before it creates that link.
//
// A location that has anything but the server's empty directory is not adopted, since a mount would hide its files.
func (d *Dir) AdoptTablespace(oid pg.Oid, location string) (adopted bool, err error) {
	if !d.evicts() || d.Tablespaces()[oid] != "" {
		return false, nil
	}
	outer, err := openOwned(location, d.o.UID)
	if err != nil { // a link may lead anywhere
		return false, nil
	}
	defer outer.close()
	own := d.origin.Major.TablespaceVersionDir()
	names, err := outer.readDir(".")
	if err != nil || len(names) != 1 || names[0].Name != own {
		return false, err
	}
	if names, err := outer.readDir(own); err != nil || len(names) > 0 {
		return false, err
	}
	if err := hideTablespace(location, d.origin.Major, d.o.UID, d.o.GID); err != nil {
		return false, err
	}
	if err := errors.Join(outer.syncDir(metaDir), outer.syncDir(".")); err != nil {
		return false, err
	}
	inner, err := openOwned(path.Join(location, metaDir), d.o.UID)
	if err != nil {
		return false, err
	}
	if err := d.recordTablespace(oid, location); err != nil {
		return false, errors.Join(err, inner.close())
	}
	d.spaces.add(oid, location, inner)
	return true, nil
}

// recordTablespace adds a location to origin.json.
func (d *Dir) recordTablespace(oid pg.Oid, location string) error {
	origin := d.origin
	origin.Tablespaces = d.Tablespaces()
	origin.Tablespaces[oid] = location
	return d.replaceOrigin(origin)
}

// replaceOrigin rewrites origin.json. That file is the overlay's lock, so its successor is locked before it gets the name.
func (d *Dir) replaceOrigin(origin Origin) error {
	content, err := json.MarshalIndent(origin, "", "  ")
	if err != nil {
		return err
	}
	const successor = originFile + ".next"
	if err := replaceFile(d.disk, successor, content); err != nil {
		return err
	}
	lock, err := d.disk.open(successor, os.O_RDONLY, 0)
	if err != nil {
		return err
	}
	d.mu.Lock()
	d.originLocks = append(d.originLocks, lock)
	d.mu.Unlock()
	if err := lock.tryLock(); err != nil {
		return err
	}
	if err := d.disk.rename(successor, originFile); err != nil {
		return err
	}
	return d.disk.syncDir(metaDir)
}

// OtherTablespaces returns the locations of the tablespaces that are not part of the overlay.
func (d *Dir) OtherTablespaces() (locations []string, err error) {
	names, err := d.disk.readDir("pg_tblspc")
	if err != nil {
		return nil, ignoreMissing(err)
	}
	own := d.Tablespaces()
	for _, n := range names {
		oid, ok := TablespaceOfLink("pg_tblspc/" + n.Name)
		if !ok || n.Mode != syscall.S_IFLNK {
			continue
		}
		if location, err := d.disk.readlink(tablespaceLink(oid)); err == nil && location != own[oid] {
			locations = append(locations, location)
		}
	}
	return locations, nil
}
