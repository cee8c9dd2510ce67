package clone

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"everpage/cluster/link"
	"everpage/cluster/mountmode"
	"everpage/cmd/internal/hint"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
)

// A mounted restore is a data directory, DIR, on which the user runs a server. To the supervisor it is a clone without a
// server, whose entry in the home only refers to the data. That is in the overlay DIR.everpage, which in the end is
// renamed to DIR. The overlay has all that is needed to make the entry again.

// OverlayOf returns the directory that stores the data of a mounted restore.
func OverlayOf(dir string) string { return dir + ".everpage" }

// restoreName returns the name of a mounted restore's entry.
func restoreName(dir string) string { return fmt.Sprintf("restore-%.8x", sha256.Sum256([]byte(dir))) }

// markerFile is all that DIR contains while nothing is mounted on it. Patroni and the entry points of containers would
// initialize an empty directory.
const markerFile = "NOT_MOUNTED"

// Restore describes a data directory that is to be mounted.
type Restore struct {
	Dir     string // absolute, without symbolic links
	Account Account
	Servers []string
	Access  link.Access
	Role    pageapi.MountRole
	Disk    int64 // its limit; 0: all pages are fetched
	Mode    mountmode.Mode
	// MountID is the ID to register it under. If it is empty, a random one is chosen.
	MountID string
	// Reclaimable is the size of a predecessor on the same file system, which is deleted once this one is followed.
	Reclaimable int64
}

// CheckRestore fails if a new restore cannot be mounted at a directory that ClearEmptied has accepted.
func (c *Client) CheckRestore(dir string) error {
	if err := CanMount(); err != nil {
		return fmt.Errorf("cannot mount on this machine: %w; without --mount, all pages are copied first", err)
	}
	if err := datadir.CheckEmpty(dir); err != nil {
		return err
	}
	if datadir.CheckEmpty(OverlayOf(dir)) != nil {
		return fmt.Errorf("%s is not empty: delete it if it is left from a restore that was interrupted or given up, or specify another directory", OverlayOf(dir))
	}
	return checkRenamable(dir)
}

// checkRenamable fails unless the overlay can take the place of a directory on which it is not mounted.
func checkRenamable(dir string) error {
	for _, path := range []string{dir, OverlayOf(dir)} {
		isPoint, err := fusefs.IsMountPoint(path)
		if err != nil {
			return err
		}
		if _, err := os.Readlink(path); err == nil || isPoint {
			return fmt.Errorf("%s is a mount point or a link, but the data is stored in %s and finally renamed to %s: "+
				"use a subdirectory of the file system that is to hold the data", path, OverlayOf(dir), dir)
		}
	}
	return nil
}

func (r Restore) entry() *Clone {
	return &Clone{
		Name: restoreName(r.Dir), Dir: r.Dir, Phase: Ready, Created: time.Now().Truncate(time.Second), Mounted: true,
		Servers: r.Servers, Access: r.Access, Account: r.Account, Disk: r.Disk, Stored: r.Mode.Stored(),
	}
}

func (r Restore) entryOf(tree *datadir.Tree) *Clone {
	entry := r.entry()
	entry.Tablespaces = slices.Sorted(maps.Values(tree.Tablespaces()))
	entry.wal = walSizesOf(tree.Settings)
	entry.MountID = r.MountID
	entry.reclaimable = r.Reclaimable
	return entry
}

// Check fails if MountRestore would refuse a tree. It leaves nothing but empty directories.
func (r Restore) Check(tree *datadir.Tree) error { return r.entryOf(tree).prepareRestore(tree) }

// PrepareRestore is Check, and also replaces an outdated supervisor, so that MountRestore will be quick.
func (c *Client) PrepareRestore(ctx context.Context, r Restore, tree *datadir.Tree) error {
	if err := r.Check(tree); err != nil {
		return err
	}
	return c.replaceOutdated(ctx)
}

// MountRestore writes the overlay of a tree of a lineage and mounts it. It returns the registration once a server can
// start. After an error nothing is left but empty directories.
func (c *Client) MountRestore(ctx context.Context, pages *pageapi.Client, r Restore, lineage uint32, tree *datadir.Tree) (pageapi.Mount, error) {
	if err := c.replaceOutdated(ctx); err != nil {
		return pageapi.Mount{}, err
	}
	entry, lock, err := c.home.createRestore(ctx, pages, r, lineage, tree)
	if err != nil {
		return pageapi.Mount{}, err
	}
	defer lock.Close()
	if _, err := c.one(ctx, entry.Name, start); err != nil {
		if _, undoErr := c.one(context.WithoutCancel(ctx), entry.Name, abandon); undoErr != nil {
			return pageapi.Mount{}, errors.Join(err, undoErr)
		}
		return pageapi.Mount{}, errors.Join(err, entry.deleteUnused())
	}
	return entry.registration(), nil
}

// createRestore writes the overlay and the entry of a restore. The caller closes the lock once it has mounted that.
func (h Home) createRestore(ctx context.Context, pages *pageapi.Client, r Restore, lineage uint32, tree *datadir.Tree) (_ *Clone, lock *os.File, err error) {
	entry := r.entryOf(tree)
	entry.Source = cmp.Or(pages.Source(), pageapi.DefaultSource)
	entry.Branch, entry.LSN, entry.Major, entry.Timeline = lineage, tree.At, tree.Major, tree.Timeline
	if err := entry.prepareRestore(tree); err != nil {
		return nil, nil, err
	}
	if lock, err = h.makeEntry(entry); err != nil {
		return nil, nil, err
	}
	if err := datadir.CheckEmpty(OverlayOf(r.Dir)); err != nil { // a concurrent command was faster
		return nil, nil, errors.Join(err, h.removeFiles(entry.Name), lock.Close())
	}
	if err := entry.writeRestore(ctx, pages, h, r.Role, tree); err != nil {
		entry.unregister(ctx, pages)
		return nil, nil, errors.Join(err, h.removeFiles(entry.Name), entry.deleteUnused(), lock.Close())
	}
	return entry, lock, nil
}

// prepareRestore checks the locations and their space, and creates the mount point.
func (c *Clone) prepareRestore(tree *datadir.Tree) error {
	for _, location := range c.Tablespaces {
		if err := datadir.CheckEmpty(location); err != nil {
			return fmt.Errorf("tablespace: %w", err)
		}
		if inside, err := filepath.Rel(c.Dir, location); err == nil && filepath.IsLocal(inside) {
			return fmt.Errorf("a tablespace cannot be mounted at %s, inside of the data directory: map it elsewhere", location)
		}
	}
	if c.Disk == 0 {
		if err := datadir.CheckSpace(tree, c.Dir, c.wal.max+RoomForWrites); err != nil {
			return fmt.Errorf("%w (this includes max_wal_size and room for writes; with --standby or --take-over, --disk sets a smaller size)", err)
		}
	}
	if err := c.Account.Owner().Claim(c.Dir); err != nil {
		return err
	}
	if c.Disk == 0 {
		return nil
	}
	return c.Account.Owner().Do(func() error { return c.checkDisk(c.Dir) })
}

// writeRestore makes the overlay durable unless it is disposable, and then the entry.
func (c *Clone) writeRestore(ctx context.Context, pages *pageapi.Client, home Home, role pageapi.MountRole, tree *datadir.Tree) error {
	origin := overlay.Origin{Servers: c.Servers, Access: c.Access, Source: c.Source, Branch: c.Branch, Wait: new(time.Duration(0))}
	if err := c.register(ctx, pages, home, role, tree, &origin); err != nil {
		return err
	}
	if c.Mode().EvictsAsPrimary() && role == pageapi.MountStandby {
		if err := c.requireStored(ctx, pages); err != nil {
			return err
		}
	}
	if err := overlay.Create(ctx, tree, origin, OverlayOf(c.Dir), c.Account.Owner()); err != nil {
		return err
	}
	if !c.Mode().Syncs() {
		return home.putEntry(c)
	}
	for _, dir := range append([]string{OverlayOf(c.Dir)}, c.Tablespaces...) {
		if err := disk.SyncAll(dir); err != nil {
			return err
		}
		if err := disk.Sync(filepath.Dir(dir)); err != nil {
			return err
		}
	}
	return home.putEntry(c)
}

// StoreWait bounds the wait of a new mount for the object store.
const StoreWait = 10 * time.Second

// requireStored fails unless the object store alone can recover the pages of a new standby.
func (c *Clone) requireStored(ctx context.Context, pages *pageapi.Client) error {
	ctx, cancel := context.WithTimeout(ctx, StoreWait)
	defer cancel()
	err := pages.AwaitMountStored(ctx, c.registration())
	switch {
	case errors.Is(err, pageapi.ErrNoObjectStore):
		return fmt.Errorf("--keep-limit cannot be used: %w", err)
	case err != nil:
		return fmt.Errorf(`--keep-limit requires that all pages are in the object store: %w; repeat the command once "everpage backup now" succeeds`, err)
	}
	return nil
}

func (h Home) putEntry(c *Clone) error {
	if err := overlay.MarkUsable(OverlayOf(c.Dir), c.Account.UID, string(h)); err != nil {
		return err
	}
	if err := h.put(c); err != nil {
		return err
	}
	return disk.Sync(string(h))
}

// deleteUnused deletes the files of a restore that has failed, before any server could use them.
func (c *Clone) deleteUnused() error {
	err := c.Account.Owner().Do(func() error {
		var errs []error
		for _, dir := range append([]string{OverlayOf(c.Dir)}, c.Tablespaces...) {
			entries, _ := os.ReadDir(dir) // it may not have been created
			for _, e := range entries {
				errs = append(errs, os.RemoveAll(filepath.Join(dir, e.Name())))
			}
		}
		return errors.Join(errs...)
	})
	_ = syscall.Rmdir(OverlayOf(c.Dir)) // an empty one is no obstacle
	return errors.Join(err, c.removeMarker())
}

// placeMarker creates the mount point and its marker, unless they exist.
func (c *Clone) placeMarker(home Home) error {
	marker := filepath.Join(c.Dir, markerFile)
	if _, err := os.Lstat(marker); err == nil {
		return nil
	}
	if err := c.Account.Owner().Claim(c.Dir); err != nil {
		return err
	}
	text := fmt.Appendf(nil, "The data of this directory is in %s. To mount it, run:\n\n  everpage restore %s --remount --clones %s\n",
		OverlayOf(c.Dir), hint.Quote(c.Dir), hint.Quote(string(home)))
	if err := c.Account.Owner().Do(func() error { return os.WriteFile(marker, text, 0o600) }); err != nil {
		return err
	}
	return disk.Sync(c.Dir)
}

func (c *Clone) removeMarker() error {
	err := c.Account.Owner().Do(func() error { return os.Remove(filepath.Join(c.Dir, markerFile)) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// ErrNotMounted indicates that a directory is not a mounted restore, or no longer.
var ErrNotMounted = errors.New("is not a mounted restore")

// checkUnsupervised fails unless there is a restore that no other supervisor looks after.
func (r Restore) checkUnsupervised() error {
	other, err := overlay.SupervisorOf(OverlayOf(r.Dir), r.Account.UID)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("%s %w", r.Dir, ErrNotMounted)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("run the command as the user who mounted %s: %w", r.Dir, err)
	case err != nil:
		return err
	}
	if _, err := os.Lstat(Home(other).spec(restoreName(r.Dir))); err == nil || overlay.CheckClosed(OverlayOf(r.Dir)) != nil {
		return fmt.Errorf("%s has another supervisor: run the command as the user who mounted it, with --clones %s", r.Dir, hint.Quote(other))
	}
	return nil
}

// Unmount turns a mounted restore that has all pages into an ordinary directory. With force, one that lacks pages is
// given up: its files stay in the overlay, but the cluster no longer retains the rest. No server may be running on it.
func (c *Client) Unmount(ctx context.Context, name string, force bool) (State, error) {
	if force {
		return c.one(ctx, name, abandon)
	}
	return c.one(ctx, name, unmount)
}

// ClearEmptied ends a mounted restore whose files have all been deleted, as Patroni does before it creates a replica
// again. It fails for one that still has data, even if nothing is mounted and the directory looks empty. It does nothing
// for any other directory.
func (c *Client) ClearEmptied(ctx context.Context, dir string) error {
	entry, err := c.FindEmptied(dir)
	if entry == nil {
		return err
	}
	if _, err := c.one(ctx, entry.Name, abandon); err != nil {
		return err
	}
	return overlay.DeleteEmptied(OverlayOf(dir), entry.Account.UID)
}

// FindEmptied returns the mounted restore that ClearEmptied would end, or its error. It changes nothing.
func (c *Client) FindEmptied(dir string) (*Clone, error) {
	entry, err := c.home.Get(restoreName(dir))
	if err != nil && !overlay.Usable(OverlayOf(dir)) {
		return nil, nil
	}
	if err != nil || !overlay.Emptied(OverlayOf(dir)) {
		return nil, mountedAlready(dir)
	}
	for _, location := range entry.Locations() {
		if !overlay.TablespaceEmptied(location) {
			return nil, fmt.Errorf("%s is empty, but its tablespace in %s is not: delete its files too, if they are no longer needed", dir, location)
		}
	}
	return entry, nil
}

func mountedAlready(dir string) error {
	return fmt.Errorf(`%s is a mounted restore already: "everpage restore %s --remount" mounts it, and "everpage restore %[2]s --unmount --force" gives it up`, dir, hint.Quote(dir))
}

// makeEntry creates the directory of a restore's entry, without clone.json, or takes over one that an interrupted command
// has left. Other commands cannot do the same until the returned file is closed.
func (h Home) makeEntry(entry *Clone) (*os.File, error) {
	if err := makePassable(h.dir(entry.Name)); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	lock, err := os.Open(h.dir(entry.Name))
	if err != nil {
		return nil, err
	}
	lockErr := syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
	if _, err := h.Get(entry.Name); lockErr != nil || !errors.Is(err, errUnfinished) {
		return nil, errors.Join(fmt.Errorf("another command is mounting %s", entry.Dir), lock.Close())
	}
	if err := os.Symlink(OverlayOf(entry.Dir), h.data(entry.Name)); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, errors.Join(err, lock.Close())
	}
	return lock, nil
}

// FindRestore returns the name of the mounted restore at r.Dir. If the home has lost the entry, as when a disk is moved to
// another machine or container, it is made again from the overlay, with the account and the nodes of r.
func (c *Client) FindRestore(ctx context.Context, r Restore) (name string, err error) {
	entry, err := c.home.findRestore(r)
	if err != nil {
		return "", err
	}
	return entry.Name, c.replaceOutdated(ctx)
}

func (h Home) findRestore(r Restore) (*Clone, error) {
	entry := r.entry()
	if stored, err := h.Get(entry.Name); err == nil {
		return stored, nil
	}
	if err := r.checkUnsupervised(); err != nil {
		return nil, err
	}
	origin, err := overlay.ReadOrigin(OverlayOf(r.Dir))
	if err != nil {
		return nil, err
	}
	if origin.Registration == nil {
		return nil, fmt.Errorf("%s belongs to a clone", OverlayOf(r.Dir))
	}
	entry.Source, entry.Branch, entry.LSN, entry.Major = origin.Source, origin.Branch, origin.LSN, origin.Major
	entry.MountID, entry.Disk = origin.Registration.ID, origin.Limit
	entry.Stored = origin.Registration.Stored
	entry.Tablespaces = slices.Sorted(maps.Values(origin.Tablespaces))
	entry.Servers = slices.Concat(r.Servers, origin.Servers)
	entry.Access = cmp.Or(r.Access, origin.Access)
	lock, err := h.makeEntry(entry)
	if err != nil {
		return nil, err
	}
	defer lock.Close()
	if err := entry.firstSource().write(h.dir(entry.Name)); err != nil {
		return nil, err
	}
	return entry, h.putEntry(entry)
}
