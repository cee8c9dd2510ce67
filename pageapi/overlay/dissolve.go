package overlay

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"

	"everpage/pageapi/datadir"
)

// Dissolve turns a complete overlay of the account uid into an ordinary data directory, by moving the files of its
// tablespaces into place and deleting its metadata. The overlay must not be open. Dissolve can be repeated after a crash.
func Dissolve(dir string, uid int) error {
	if !Complete(dir) {
		return fmt.Errorf("%s does not have all pages", dir)
	}
	if _, err := os.Lstat(path.Join(dir, originFile)); !errors.Is(err, fs.ErrNotExist) {
		if err := revealFiles(dir, uid); err != nil {
			return err
		}
	}
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	if err := ignoreMissing(d.remove(originFile)); err != nil { // first, since the overlay cannot be opened without the rest
		return err
	}
	if err := d.(rootDisk).RemoveAll(metaDir); err != nil {
		return err
	}
	return d.syncDir(".")
}

func revealFiles(dir string, uid int) error {
	origin, err := ReadOrigin(dir)
	if err != nil {
		return err
	}
	lock, err := lockOverlay(dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	for oid, location := range origin.Tablespaces {
		err := revealTablespace(location, uid)
		if err != nil && !dropped(d, oid, err) {
			return fmt.Errorf("tablespace %d: %w", oid, err)
		}
	}
	return nil
}

// Emptied reports whether all files of an overlay were deleted through its mount, so that only its metadata is left.
// The link to the WAL cannot be deleted there.
func Emptied(dir string) bool {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		emptyWAL := e.Name() == "pg_wal" && datadir.CheckEmpty(path.Join(dir, e.Name())) == nil
		if e.Name() != metaDir && !emptyWAL {
			return false
		}
	}
	return err == nil
}

// DeleteEmptied deletes what is left of an overlay for which Emptied holds. The overlay must not be open.
func DeleteEmptied(dir string, uid int) error {
	if !Emptied(dir) {
		return fmt.Errorf("%s is not empty", dir)
	}
	if err := revealFiles(dir, uid); err != nil {
		return err
	}
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	if err := ignoreMissing(d.remove("pg_wal")); err != nil {
		return err
	}
	if err := d.(rootDisk).RemoveAll(metaDir); err != nil {
		return err
	}
	return os.Remove(dir)
}
