package clone

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"
)

// This file serves a command that has a home to itself, and runs the servers on its mounted restores.

// KillServers ends the processes of PostgreSQL that use the restore at a directory.
func (h Home) KillServers(ctx context.Context, dir string) error {
	c, err := h.Get(restoreName(dir))
	if err != nil { // then it is not mounted
		return nil
	}
	return c.killServers(ctx)
}

// closePatience is how long a mount has to deliver its files to the nodes, and to close its overlay.
const closePatience = 10 * time.Second

// EndMounts unmounts all restores without giving them up, and deletes their entries, which FindRestore makes again. No
// supervisor or server may be running.
func (h Home) EndMounts(ctx context.Context) error {
	names, err := h.names()
	if err != nil {
		return err
	}
	for _, name := range names {
		c, err := h.Get(name)
		if err != nil { // it was never mounted
			continue
		}
		p, _ := h.getProcesses(name) // only a power loss damages the file, and no process outlives that
		if p.Mount.alive() {
			if err := p.Mount.end(ctx, closePatience, syscall.SIGTERM); err != nil {
				return err
			}
		}
		if err := c.clearRestore(ctx); err != nil {
			return err
		}
		if err := os.RemoveAll(h.dir(name)); err != nil {
			return err
		}
	}
	return nil
}

// Abandon gives up the restore at a directory, or removes what an interrupted MountRestore has left in the home.
func (c *Client) Abandon(ctx context.Context, dir string) error {
	name := restoreName(dir)
	if _, err := c.home.Get(name); err != nil {
		return os.RemoveAll(c.home.dir(name))
	}
	_, err := c.Unmount(ctx, name, true)
	return err
}

// CheckMounting fails if this machine cannot mount.
func (c *Client) CheckMounting() error {
	if err := CanMount(); err != nil {
		return fmt.Errorf("cannot mount on this machine: %w", err)
	}
	return nil
}

// MissingLibraries returns those entries of shared_preload_libraries that the server in a directory lacks.
func MissingLibraries(list, bin string) (missing []string, _ error) {
	for _, name := range listElement.FindAllString(list, -1) {
		name = strings.Trim(strings.TrimSpace(name), `"`)
		if name == "" {
			continue
		}
		path := strings.TrimSuffix(name, ".so") + ".so"
		if !filepath.IsAbs(path) {
			dir, err := libraryDir(bin)
			if err != nil {
				return nil, err
			}
			path = filepath.Join(dir, strings.TrimPrefix(path, "$libdir/"))
		}
		if _, err := os.Stat(path); err != nil {
			missing = append(missing, name)
		}
	}
	return missing, nil
}

// listElement matches an element of a setting that is a list. Quotes protect its commas.
var listElement = regexp.MustCompile(`\s*"[^"]*"|[^,]+`)

// KillMount kills the process that mounts a restore at a directory, which ends every request that waits for it.
func (h Home) KillMount(dir string) {
	p, _ := h.getProcesses(restoreName(dir)) // then it is not mounted
	p.Mount.kill()
}

// CheckLength fails if the path of a home is too long for the socket of its supervisor.
func (h Home) CheckLength() error {
	if excess := len(h.control()) - (len(syscall.RawSockaddrUnix{}.Path) - 1); excess > 0 {
		return fmt.Errorf("the path of the directory is %d bytes too long for a Unix socket below it", excess)
	}
	return nil
}
