package clone

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"everpage/pageapi/fusefs"
	"everpage/pageapi/overlay"
	"everpage/wal/process"
)

// This file finds the mount points of a restore, and the processes that use them. It accesses no file in a mount.

// MountLabel returns the fusefs label of a registered mount. A copy of an overlay has the same ID, but another directory.
func MountLabel(id, dir string) string { return id + " " + dir }

// Locations returns the directories of a restore's tablespaces, including those that a small standby has added.
func (c *Clone) Locations() []string {
	origin, err := overlay.ReadOrigin(OverlayOf(c.Dir))
	if err != nil {
		return c.Tablespaces
	}
	return slices.Sorted(maps.Values(origin.Tablespaces))
}

// mountPoints returns the directories at which a restore may be mounted.
func (c *Clone) mountPoints() []string {
	points := []string{c.Dir}
	if wal := fusefs.WALPoint(c.Dir); fusefs.IsMounted(wal) && !fusefs.HasOtherLabel(wal, MountLabel(c.MountID, c.Dir)) {
		points = append(points, wal)
	}
	if c.hasOverlay() { // else it may have been moved, and serve the same tablespaces from there
		for _, location := range c.Locations() {
			point := followLink(location)
			if !fusefs.HasOtherLabel(point, MountLabel(c.MountID, c.Dir)) { // that of a dropped tablespace may have been reused
				points = append(points, point)
			}
		}
	}
	return points
}

// unmountedPoint returns a directory that should be mounted but is not. It ignores dropped tablespaces.
func (c *Clone) unmountedPoint() string {
	points := []string{c.Dir}
	links := filepath.Join(OverlayOf(c.Dir), "pg_tblspc")
	entries, _ := os.ReadDir(links)
	for _, e := range entries {
		if location, _ := os.Readlink(filepath.Join(links, e.Name())); slices.Contains(c.Locations(), location) {
			points = append(points, location)
		}
	}
	for _, point := range points {
		if !fusefs.IsMounted(followLink(point)) {
			return point
		}
	}
	return ""
}

// followLink resolves a tablespace's location that is a link. Unlike filepath.EvalSymlinks, it works on a dead mount.
func followLink(location string) string {
	f, err := os.OpenFile(location, openPath, 0)
	if err != nil {
		return location
	}
	defer f.Close()
	resolved, _ := os.Readlink(fmt.Sprint("/proc/self/fd/", f.Fd()))
	return cmp.Or(resolved, location)
}

// mountUser is a process that works in a mount, or has one of its files open.
type mountUser struct {
	*process.Process
	command string
}

func (u mountUser) isServer() bool { return u.command == "postgres" || u.command == "postmaster" }

func (c *Clone) mountUsers() (users []mountUser) {
	for _, pid := range fusefs.Users(MountLabel(c.MountID, c.Dir), c.mountPoints()...) {
		if u, running := mountUserOf(pid); running {
			users = append(users, u)
		}
	}
	return users
}

func mountUserOf(pid int) (u mountUser, running bool) {
	p, findErr := process.Find(pid)
	stat, statErr := process.Stat(pid)
	return mountUser{p, stat.Comm}, findErr == nil && statErr == nil
}

// serverProcesses finds the processes of PostgreSQL among the users.
func (c *Clone) serverProcesses() (servers []*process.Process) {
	for _, u := range c.mountUsers() {
		if u.isServer() {
			servers = append(servers, u.Process)
		}
	}
	return servers
}

// checkUnused fails while a visible process uses the directory or one of its tablespaces.
func (c *Clone) checkUnused() error {
	users := c.mountUsers()
	if i := slices.IndexFunc(users, mountUser.isServer); i >= 0 {
		return fmt.Errorf("cannot unmount %s while a server is running on it or its tablespaces (process %d): stop it first", c.Dir, users[i].PID)
	}
	if len(users) > 0 {
		return fmt.Errorf("cannot unmount %s while process %d (%q) uses it or its tablespaces: let it finish, or leave the directory",
			c.Dir, users[0].PID, users[0].command)
	}
	return nil
}
