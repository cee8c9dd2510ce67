package clone

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"everpage/cmd/internal/hint"
	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file has what a keeper does differently for a mounted restore.

// unmountPatience is how long processes other than a server, such as a shell, may keep a mount busy.
const unmountPatience = 3 * time.Second

// startRestore ends in phaseRunning with the directory mounted. One that is not mounted and has all pages becomes an
// ordinary directory instead, which ends in phaseRemoving.
func (k *keeper) startRestore(ctx, life context.Context) error {
	c := k.clone
	if !k.Mount.alive() {
		if err := c.clearRestore(ctx); err != nil {
			return err
		}
		if err := k.home.pidFile(k.name).removeTorn(); err != nil {
			return err
		}
		if c.hasAllPages() {
			return k.endRestore(life)
		}
		if err := c.checkMountPoint(); err != nil {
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

// handleRestore handles all requests but start.
func (k *keeper) handleRestore(ctx context.Context, v verb) error {
	c := k.clone
	if v != unmount && v != abandon {
		return fmt.Errorf(`%q is not a clone, but the data directory %s: see "everpage restore %s --unmount"`, c.Name, c.Dir, hint.Quote(c.Dir))
	}
	if v == unmount && !c.hasAllPages() {
		return k.incompleteError()
	}
	if servers := c.serverProcesses(); len(servers) > 0 {
		return fmt.Errorf("cannot unmount %s while a server is running on it (process %d): stop it first", c.Dir, servers[0].PID)
	}
	if k.Mount.alive() {
		if err := k.Mount.end(ctx, unmountPatience, syscall.SIGTERM); err != nil {
			return err
		}
	}
	if err := c.clearRestore(ctx); err != nil {
		return err
	}
	return k.endRestore(ctx)
}

func (k *keeper) incompleteError() error {
	status := k.home.mountStatus(k.name)
	reason := `wait until "everpage status" no longer lists it`
	if base, err := overlay.ReadBase(OverlayOf(k.clone.Dir)); err != nil {
		reason = err.Error()
	} else if k.clone.Disk > 0 && !base.Final {
		reason = "with --disk, they are fetched only after a promotion"
	} else if status.Problem != "" {
		reason = status.Problem
	}
	return fmt.Errorf("cannot unmount %s, because %s of its pages are not local yet: %s; --force gives the directory up, with all that was written to it",
		k.clone.Dir, pg.PrettySize(status.RemoteBytes), reason)
}

// endRestore ends the supervision of a directory that is not mounted. If it has all pages, they are moved into place.
func (k *keeper) endRestore(ctx context.Context) error {
	finish := k.clone.removeMarker
	if k.clone.hasAllPages() {
		finish = k.clone.moveIntoPlace
	}
	if err := finish(); err != nil {
		return err
	}
	k.source.end()
	var notes []string
	if err := k.releaseMount(ctx); err != nil {
		k.log.Warn("the directory was unmounted", "dir", k.clone.Dir, "error", err)
		notes = append(notes, err.Error())
	}
	k.own(nil, nil)
	return k.enter(phaseRemoving, nil, func(c *Clone) { c.MountID, c.Notes = "", notes })
}

// hasAllPages reports whether a restore is complete, either in its overlay or already in its place.
func (c *Clone) hasAllPages() bool { return overlay.Complete(OverlayOf(c.Dir)) || c.inPlace() }

func (c *Clone) inPlace() bool {
	_, err := os.Lstat(OverlayOf(c.Dir))
	return errors.Is(err, fs.ErrNotExist) && !fusefs.IsMounted(c.Dir) && overlay.Complete(c.Dir)
}

// moveIntoPlace makes a complete overlay an ordinary directory at DIR. It can be repeated after a crash.
func (c *Clone) moveIntoPlace() error {
	if c.inPlace() {
		return nil
	}
	if err := c.checkMountPoint(); err != nil {
		return err
	}
	if err := overlay.Dissolve(OverlayOf(c.Dir), c.Account.UID); err != nil {
		return err
	}
	if err := c.removeMarker(); err != nil {
		return err
	}
	if err := syscall.Rename(OverlayOf(c.Dir), c.Dir); err != nil { // os.Rename does not replace a directory
		return fmt.Errorf("could not rename %s to %s: %w", OverlayOf(c.Dir), c.Dir, err)
	}
	return disk.Sync(filepath.Dir(c.Dir))
}

// checkMountPoint fails if somebody has put files into DIR while nothing was mounted there.
func (c *Clone) checkMountPoint() error {
	entries, err := os.ReadDir(c.Dir)
	if err != nil {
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
// still write WAL beside its successor. Its own manager starts it again.
func (c *Clone) clearRestore(ctx context.Context) error {
	if err := overlay.CheckClosed(OverlayOf(c.Dir)); err != nil { // another supervisor's mount
		return err
	}
	for servers := c.serverProcesses(); len(servers) > 0; servers = c.serverProcesses() {
		for _, p := range servers {
			p.signal(syscall.SIGKILL)
		}
		for _, p := range servers {
			if err := p.wait(ctx); err != nil {
				return err
			}
		}
		awaitReaped(ctx, servers)
	}
	for _, point := range append([]string{c.Dir}, c.Tablespaces...) {
		if err := fusefs.Abort(point); err != nil {
			return err
		}
	}
	return nil
}

// awaitReaped gives the parents of killed processes a moment. A new postmaster takes a zombie for a running server.
func awaitReaped(ctx context.Context, killed []*process) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for _, p := range killed {
		for syscall.Kill(p.PID, 0) == nil && ctx.Err() == nil {
			_ = retry.Sleep(ctx, 10*readyPoll)
		}
	}
}

// serverProcesses finds the processes of a server on a mounted restore: those that work in the mount, or have its WAL
// open. It accesses no file in the mount.
func (c *Clone) serverProcesses() (found []*process) {
	mounted := fusefs.IsMounted(c.Dir)
	dirs, _ := filepath.Glob("/proc/[0-9]*")
	for _, dir := range dirs {
		name, _ := os.ReadFile(dir + "/comm")
		if string(name) != "postgres\n" && string(name) != "postmaster\n" {
			continue
		}
		pid, _ := strconv.Atoi(filepath.Base(dir))
		start, err := startOf(pid)
		if err != nil {
			continue
		}
		workDir, _ := os.Readlink(dir + "/cwd")
		if (mounted && workDir == c.Dir) || hasOpenBelow(dir, OverlayOf(c.Dir)) {
			found = append(found, &process{PID: pid, Start: start})
		}
	}
	return found
}

// hasOpenBelow reports whether the process with a directory in /proc has a file below dir open.
func hasOpenBelow(proc, dir string) bool {
	descriptors, _ := filepath.Glob(proc + "/fd/*")
	for _, descriptor := range descriptors {
		if target, _ := os.Readlink(descriptor); strings.HasPrefix(target, dir+"/") {
			return true
		}
	}
	return false
}
