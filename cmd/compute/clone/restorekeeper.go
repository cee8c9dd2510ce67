package clone

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"everpage/cmd/compute/postmaster"
	"everpage/cmd/internal/hint"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/process"
	"everpage/wal/retry"
)

// This file has what a keeper does differently for a mounted restore.

// unmountPatience is how long a mount process has to unmount its directories.
const unmountPatience = 3 * time.Second

// startRestore ends in phaseRunning with the directory mounted. One that is not mounted and has all pages becomes an
// ordinary directory instead, which ends in phaseRemoving.
func (k *keeper) startRestore(ctx, life context.Context) error {
	c := k.clone
	if !k.Mount.Alive() {
		if err := c.clearRestore(ctx); err != nil {
			return err
		}
		if err := k.home.pidFile(k.name).RemoveTorn(); err != nil {
			return err
		}
		if c.hasAllPages() && checkRenamable(c.Dir) == nil {
			return k.endRestore(life)
		}
		if err := c.prepareMountPoint(k.home); err != nil {
			return err
		}
		if err := k.launchMount(life); err != nil {
			return err
		}
	}
	if err := k.home.awaitMount(ctx, c, k.Mount); err != nil {
		return err
	}
	return k.enter(phaseRunning, nil)
}

// prepareMountPoint fails unless the overlay can be mounted.
func (c *Clone) prepareMountPoint(h Home) error {
	if !c.hasOverlay() {
		return fmt.Errorf("could not mount %s: its data is not in %s; check that the file system is mounted", c.Dir, OverlayOf(c.Dir))
	}
	if overlay.Disposed(OverlayOf(c.Dir)) {
		return fmt.Errorf("could not mount %s: %w", c.Dir, overlay.ErrDisposed)
	}
	if err := c.checkMountPoint(); err != nil {
		return err
	}
	return c.placeMarker(h)
}

// remount makes sure that the directory is available. After an unmount from outside, the mount process goes on for as
// long as files are open in it.
func (k *keeper) remount(ctx context.Context) error {
	if point := k.clone.unmountedPoint(); point != "" && k.Mount.Alive() {
		if servers := k.clone.serverProcesses(); len(servers) > 0 {
			return fmt.Errorf("%s was unmounted under a running server (process %d): stop the server, by SIGINT to its postmaster if pg_ctl cannot find it, "+
				"and it is mounted again", point, servers[0].PID)
		}
		if err := k.endMount(ctx); err != nil {
			return err
		}
	}
	if !k.Mount.Alive() { // its exit may not have been handled yet
		if err := k.exited(exit{of: k.Mount}); err != nil {
			return err
		}
	}
	if k.phase == phaseRunning {
		return nil
	}
	return k.start(ctx)
}

func (k *keeper) handleRestore(ctx context.Context, v verb) error {
	c := k.clone
	if v == start {
		return k.remount(ctx)
	}
	if v != unmount && v != abandon && v != salvage {
		return fmt.Errorf(`%q is not a clone, but the data directory %s: see "everpage restore %s --unmount"`, c.Name, c.Dir, hint.Quote(c.Dir))
	}
	salvageable := v == salvage && c.hasOverlay() && !overlay.Emptied(OverlayOf(c.Dir))
	if v != abandon && !salvageable && !c.hasAllPages() {
		return k.incompleteError()
	}
	if err := k.endMount(ctx); err != nil {
		return err
	}
	if err := c.clearRestore(ctx); err != nil {
		return err
	}
	if v == salvage && !c.hasAllPages() {
		err := k.zeroLostPages(ctx)
		if err == nil && !c.hasAllPages() { // endRestore would abandon it
			err = k.incompleteError()
		}
		if err != nil {
			return errors.Join(fmt.Errorf("could not salvage %s: %w", c.Dir, err), k.remount(ctx))
		}
	}
	return k.endRestore(ctx)
}

// endMount ends the mount process, unless that would take files from anybody. The process unmounts nothing that is in use.
// If it has not exited in time, there are two cases:
//
//   - Something is still mounted. It has a user that this supervisor cannot see.
//   - Nothing is. The process is syncing, or serves idle copies of the mounts in other namespaces, and can be killed.
func (k *keeper) endMount(ctx context.Context) error {
	c := k.clone
	if err := c.checkUnused(); err != nil || !k.Mount.Alive() {
		return err
	}
	k.Mount.Signal(syscall.SIGTERM)
	short, cancel := context.WithTimeout(ctx, unmountPatience)
	defer cancel()
	if err := k.Mount.Wait(short); err == nil || ctx.Err() != nil {
		return err
	}
	if err := c.checkUnused(); err != nil {
		return err
	}
	if points := c.mountPoints(); slices.ContainsFunc(points, fusefs.IsMounted) {
		return fmt.Errorf(`cannot unmount %s while a process of another account or container uses it or its tablespaces: "fuser -m" finds it as root. `+
			"The mount restarts once it is unused, so end that process and repeat the command before you start the server", c.Dir)
	}
	k.Mount.Kill()
	return k.Mount.Wait(ctx)
}

func (k *keeper) incompleteError() error {
	if overlay.Emptied(OverlayOf(k.clone.Dir)) {
		return fmt.Errorf("%s was emptied, so it cannot become a data directory: restore to it again, or give it up with --force", k.clone.Dir)
	}
	status := k.home.mountStatus(k.name)
	reason := `wait until "everpage status" no longer lists it`
	if limit, err := overlay.ReadLimit(OverlayOf(k.clone.Dir)); err != nil {
		reason = err.Error()
	} else if limit > 0 {
		reason = fmt.Sprintf(`it has a limit, so first run "%s --disk all --clones %s"`, k.clone.startCommand(), hint.Quote(string(k.home)))
	} else if status.Problem != "" {
		reason = status.Problem
	}
	return fmt.Errorf("cannot unmount %s, because %s of its pages are not local yet: %s; --force gives the directory up, with all that was written to it",
		k.clone.Dir, pg.PrettySize(status.RemoteBytes), reason)
}

// endRestore ends the supervision of a directory that is not mounted. There are three cases:
//
//   - It has all pages, and is moved into place.
//   - It lacks pages, and is abandoned.
//   - Its overlay is not there. That may have been moved and be in use, so its pages stay retained.
func (k *keeper) endRestore(ctx context.Context) error {
	c := k.clone
	var err, unreleased error
	var notes []string
	switch {
	case c.hasAllPages():
		err = k.moveIntoPlace()
	case c.hasOverlay():
		notes = k.abandonedPrimaryNotes(ctx)
		err = overlay.Abandon(OverlayOf(c.Dir), c.Account.UID)
	default:
		unreleased = fmt.Errorf(`%s was not found, so the cluster still retains its pages; if it was deleted, "everpage doctor" will show how to end the lease`, OverlayOf(c.Dir))
	}
	if err != nil {
		return err
	}
	if err := c.removeMarker(); err != nil {
		return err
	}
	k.source.end()
	if unreleased == nil {
		unreleased = k.home.releaseMount(ctx, k.clone)
	}
	if unreleased != nil {
		k.log.Warn("the directory is no longer supervised", "dir", c.Dir, "problem", unreleased)
		notes = append(notes, unreleased.Error())
	}
	k.own(nil, nil)
	return k.enter(phaseRemoving, nil, func(c *Clone) { c.MountID, c.Notes = "", notes })
}

// abandonedPrimaryNotes says how to go on without a small primary. Giving it up is not refused: the nodes have the database,
// and its disk may be needed for the successor.
func (k *keeper) abandonedPrimaryNotes(ctx context.Context) []string {
	if !k.clone.Mode().EvictsAsPrimary() || k.home.mountStatus(k.name).Recognition == Refused || k.home.checkNotFollowed(k.name) == nil {
		return nil
	}
	if k.home.isReplaced(ctx, k.clone) {
		return nil
	}
	return []string{"this was a primary, and any commit that the nodes have not received is only in its pg_wal; if it is no copy and has no successor yet, run: " +
		hint.For(k.clone.named(), "everpage restore NEWDIR --in-place --take-over --mount --disk SIZE")}
}

// hasOverlay reports whether the overlay beside DIR is the one that the entry was made for.
func (c *Clone) hasOverlay() bool {
	origin, err := overlay.ReadOrigin(OverlayOf(c.Dir))
	return err == nil && origin.Registration != nil && origin.Registration.ID == c.MountID
}

// hasAllPages reports whether a restore is complete. Mounted is cleared before its overlay starts to disappear.
func (c *Clone) hasAllPages() bool {
	return !c.Mounted || (c.hasOverlay() && overlay.Complete(OverlayOf(c.Dir)))
}

// moveIntoPlace makes a complete overlay an ordinary directory at DIR. It can be repeated after a crash.
func (k *keeper) moveIntoPlace() error {
	c := k.clone
	if _, err := os.Lstat(OverlayOf(c.Dir)); errors.Is(err, fs.ErrNotExist) && overlay.Complete(c.Dir) {
		return nil
	}
	if err := errors.Join(checkRenamable(c.Dir), c.checkMountPoint()); err != nil {
		return err
	}
	if err := k.change(func(c *Clone) { c.Mounted = false }); err != nil {
		return err
	}
	if err := overlay.Dissolve(OverlayOf(c.Dir), c.Account.UID); err != nil {
		return err
	}
	if err := c.removeMarker(); err != nil {
		return err
	}
	if err := syscall.Rename(OverlayOf(c.Dir), c.Dir); err != nil { // os.Rename does not replace a directory
		return errors.Join(fmt.Errorf("could not rename %s to %s: %w", OverlayOf(c.Dir), c.Dir, err), c.placeMarker(k.home))
	}
	return disk.Sync(filepath.Dir(c.Dir))
}

// checkMountPoint fails if somebody has put files into DIR while nothing was mounted there.
func (c *Clone) checkMountPoint() error {
	entries, err := os.ReadDir(c.Dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if e.Name() != markerFile {
			return fmt.Errorf("%s contains %q, which is not part of the restore in %s: move it away", c.Dir, e.Name(), OverlayOf(c.Dir))
		}
	}
	return nil
}

// clearRestore cleans up after a mount process that is gone. A server that has lost its files is killed, since it could
// still write to its open files beside its successor. Its own manager starts it again.
func (c *Clone) clearRestore(ctx context.Context) error {
	if err := overlay.CheckClosed(OverlayOf(c.Dir)); err != nil { // another supervisor's mount
		return err
	}
	if err := c.killServers(ctx); err != nil {
		return err
	}
	for _, point := range c.mountPoints() {
		if err := fusefs.Abort(point); err != nil {
			return err
		}
	}
	return nil
}

func (c *Clone) killServers(ctx context.Context) error {
	for servers := c.serverProcesses(); len(servers) > 0; servers = c.serverProcesses() {
		for _, p := range servers {
			p.Signal(syscall.SIGKILL)
		}
		for _, p := range servers {
			if err := p.Wait(ctx); err != nil {
				return err
			}
		}
		awaitReaped(ctx, servers)
	}
	awaitReaped(ctx, c.exitedPostmaster())
	return nil
}

// exitedPostmaster returns the process in postmaster.pid if it has ended by itself, but still exists. A postmaster can panic
// over the loss of its mount before it is killed.
func (c *Clone) exitedPostmaster() []*process.Process {
	pid := postmaster.PIDFileIn(OverlayOf(c.Dir)).Read().PID
	if pid <= 0 {
		return nil
	}
	if _, err := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return []*process.Process{{PID: pid}}
}

// awaitReaped gives the parents of killed processes a moment. A new postmaster takes a zombie for a running server.
func awaitReaped(ctx context.Context, killed []*process.Process) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for _, p := range killed {
		for syscall.Kill(p.PID, 0) == nil && ctx.Err() == nil {
			_ = retry.Sleep(ctx, 10*process.ReadyPoll)
		}
	}
}
