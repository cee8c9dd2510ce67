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
		if err := revealFiles(dir, uid, true); err != nil {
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

// MarkUsable records that a new overlay is durable, so that it may be mounted after a crash, and who is to do that.
func MarkUsable(dir string, uid int, supervisor string) error {
	return replaceOwned(dir, uid, usableFile, []byte(supervisor))
}

// Usable reports whether MarkUsable was called, and Abandon was not.
func Usable(dir string) bool { return exists(dir, usableFile) }

// SupervisorOf returns what MarkUsable was given last.
func SupervisorOf(dir string, uid int) (string, error) {
	d, err := openOwned(dir, uid)
	if err != nil {
		return "", err
	}
	defer d.close()
	supervisor, err := readFile(d, usableFile)
	return string(supervisor), err
}

// Abandon records that an overlay's remote pages are given up. It deletes no data. The overlay must not be open.
func Abandon(dir string, uid int) error {
	if err := revealFiles(dir, uid, false); err != nil {
		return err
	}
	d, err := openOwned(dir, uid)
	if err != nil {
		return err
	}
	defer d.close()
	if err := ignoreMissing(d.remove(usableFile)); err != nil {
		return err
	}
	if err := ignoreMissing(d.remove(reserveFile)); err != nil {
		return err
	}
	return d.syncDir(metaDir)
}

// revealFiles calls revealTablespace for all tablespaces.
func revealFiles(dir string, uid int, complete bool) error {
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
		err := revealTablespace(location, origin.Major, uid, complete)
		if !complete {
			err = ignoreMissing(err)
		}
		if err != nil && !dropped(d, oid, err) {
			return fmt.Errorf("tablespace %d in %s: %w", oid, location, err)
		}
	}
	return nil
}

// Emptied reports whether all files of an overlay were deleted through its mount, so that only its metadata is left.
// An empty pg_wal does not count, because a mount of release 0.5 does not let it be deleted.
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

// TablespaceEmptied is like Emptied for the location of a tablespace, which may be mounted or not.
func TablespaceEmptied(location string) bool {
	if datadir.CheckEmpty(location) == nil {
		return true
	}
	return Emptied(location) && datadir.CheckEmpty(path.Join(location, metaDir)) == nil
}

// DeleteEmptied deletes what is left of an abandoned overlay for which Emptied holds. The overlay must not be open.
func DeleteEmptied(dir string, uid int) error {
	if !Emptied(dir) {
		return fmt.Errorf("%s is not empty", dir)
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
