// Package replace puts a restore in the place of a data directory's contents, and keeps those.
//
// The directory may be the root of a container's volume, which cannot be renamed, so its entries are moved instead:
//
//  1. The restore is written to WORK/new, where WORK is a subdirectory. A failure so far has changed nothing else.
//  2. The old entries move to WORK/old. If that is interrupted, the next Open moves them back.
//  3. WORK/old gets a name of its own, under which it is kept.
//  4. The new entries move up. If that is interrupted, the restore must be repeated.
//
// The entry "global", which has pg_control, leaves first and arrives last, so no server starts on a mixture. The
// directory is never empty, so initdb refuses it, also when a container's entrypoint runs that by itself.
package replace

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"everpage/pageapi/datadir"
	"everpage/wal/disk"
)

const (
	// ownPrefix begins the names of this package's entries in a data directory. Base backups and pg_rewind skip names that
	// begin with pgsql_tmp, and the server removes them only below base and in tablespaces.
	ownPrefix = "pgsql_tmp.everpage-"
	workName  = ownPrefix + "unfinished-restore"

	globalName = "global"
)

// Dir is a data directory that is being replaced.
type Dir struct {
	path  string
	owner *datadir.Owner // nil for the current user
	lock  *os.File
	stamp string
}

// Open prepares a directory for its replacement, and creates it if it is absent. The path must be absolute. The error
// is an *InUseError if a server may be running there.
func Open(path string, owner *datadir.Owner) (*Dir, error) {
	d := &Dir{path: path, owner: owner, stamp: time.Now().UTC().Format("20060102T150405.000Z")}
	_, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) {
		err = owner.Claim(path)
	}
	if err != nil {
		return nil, err
	}
	d.lock, err = os.Open(path)
	if err != nil {
		return nil, err
	}
	if err := owner.Do(d.prepare); err != nil {
		return nil, errors.Join(err, d.lock.Close())
	}
	return d, nil
}

func (d *Dir) prepare() error {
	err := syscall.Flock(int(d.lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if errors.Is(err, syscall.EWOULDBLOCK) {
		return fmt.Errorf("another restore is replacing %s; wait until it has ended", d.path)
	}
	if err != nil {
		return fmt.Errorf("could not lock %s: %w", d.path, err)
	}
	if err := checkStopped(d.path); err != nil {
		return err
	}
	if err := d.moveBack(); err != nil {
		return err
	}
	names, err := contents(d.path)
	if err != nil {
		return err
	}
	if len(names) > 0 && !slices.ContainsFunc(names, belongsToServer) {
		return fmt.Errorf("%s is neither empty nor a data directory (it contains %q): specify the server's PGDATA", d.path, names[0])
	}
	if err := os.RemoveAll(d.Staging()); err != nil {
		return err
	}
	if err := os.MkdirAll(d.work(), 0o700); err != nil {
		return err
	}
	return disk.Sync(d.path)
}

// belongsToServer recognizes the entries of a data directory, of which a damaged one may have only a few.
func belongsToServer(name string) bool {
	return strings.HasPrefix(name, "pg_") || slices.Contains([]string{"PG_VERSION", "base", globalName, "postgresql.conf"}, name)
}

func (d *Dir) work() string { return filepath.Join(d.path, workName) }
func (d *Dir) old() string  { return filepath.Join(d.work(), "old") }

// Path returns the path of the directory.
func (d *Dir) Path() string { return d.path }

// Staging returns where the restore must be written before Commit.
func (d *Dir) Staging() string { return filepath.Join(d.work(), "new") }

// UniquePath returns a path beside the directory that no other replacement uses.
func (d *Dir) UniquePath() string { return d.path + "." + d.stamp }

// Commit moves the restore into place. It returns where the old contents are kept, or "" if there were none.
func (d *Dir) Commit() (kept string, err error) {
	err = d.owner.Do(func() error {
		kept, err = d.keepContents()
		if err != nil {
			return errors.Join(err, d.moveBack())
		}
		if err := os.Chmod(d.path, 0o700); err != nil {
			return err
		}
		return moveIn(d.Staging(), d.path)
	})
	if err != nil && kept != "" {
		return "", fmt.Errorf("%w; repeat the restore: the former contents of %s are kept in %s", err, d.path, kept)
	}
	return kept, err
}

// keepContents moves the old entries away, and returns their new place.
func (d *Dir) keepContents() (string, error) {
	if err := checkStopped(d.path); err != nil {
		return "", err
	}
	names, err := contents(d.path)
	if err != nil || len(names) == 0 {
		return "", err
	}
	if err := os.Mkdir(d.old(), 0o700); err != nil {
		return "", err
	}
	first, rest := splitGlobal(names)
	if err := move(first, d.path, d.old()); err != nil {
		return "", err
	}
	// A server writes postmaster.pid before it reads pg_control. So one that this check misses has not read the old one.
	if err := checkStopped(d.path); err != nil {
		return "", err
	}
	if err := move(rest, d.path, d.old()); err != nil {
		return "", err
	}

	kept := d.path + ".kept-" + d.stamp
	err = os.Rename(d.old(), kept)
	if err != nil { // the parent is on another file system, or is not writable
		kept = filepath.Join(d.path, ownPrefix+"kept-"+d.stamp)
		err = os.Rename(d.old(), kept)
	}
	if err != nil {
		return "", err
	}
	return kept, disk.Sync(filepath.Dir(kept))
}

// moveBack undoes a keepContents that has not ended, if there is one.
func (d *Dir) moveBack() error {
	if _, err := os.Lstat(d.old()); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err := moveIn(d.old(), d.path); err != nil {
		return fmt.Errorf("could not move the files in %s back to %s: %w", d.old(), d.path, err)
	}
	return nil
}

// Close removes a restore that was not committed. If the directory has no server's files, the work directory stays, so
// that initdb does not put an empty server where a restore was wanted.
func (d *Dir) Close() error {
	err := d.owner.Do(func() error {
		if err := os.RemoveAll(d.Staging()); err != nil {
			return err
		}
		names, err := contents(d.path)
		if err != nil || len(names) == 0 {
			return err
		}
		return os.Remove(d.work())
	})
	return errors.Join(err, d.lock.Close())
}

// contents lists the entries of a directory, except those of this package and of the file system.
func contents(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if e.Name() != "lost+found" && !strings.HasPrefix(e.Name(), ownPrefix) {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// moveIn moves all contents of a directory to a data directory, global last, and removes the emptied one.
func moveIn(from, to string) error {
	names, err := contents(from)
	if err != nil {
		return err
	}
	last, rest := splitGlobal(names)
	if err := move(rest, from, to); err != nil {
		return err
	}
	if err := move(last, from, to); err != nil {
		return err
	}
	return os.Remove(from)
}

// splitGlobal separates global, if it is among the names, from the others.
func splitGlobal(names []string) (global, others []string) {
	for _, name := range names {
		if name == globalName {
			global = append(global, name)
		} else {
			others = append(others, name)
		}
	}
	return global, others
}

// move moves entries to another directory durably. It overwrites nothing.
func move(names []string, from, to string) error {
	for _, name := range names {
		target := filepath.Join(to, name)
		if _, err := os.Lstat(target); err == nil {
			return fmt.Errorf("could not move %s: %s exists", filepath.Join(from, name), target)
		}
		if err := os.Rename(filepath.Join(from, name), target); err != nil {
			return err
		}
	}
	if err := disk.Sync(to); err != nil {
		return err
	}
	return disk.Sync(from)
}
