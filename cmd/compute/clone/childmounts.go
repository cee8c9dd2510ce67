package clone

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"sync"
	"syscall"
	"time"

	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/overlay"
)

// ChildMounts mounts restores as children of this process, in a home without a supervisor. It never mounts one again by itself.
type ChildMounts struct {
	Home
	Program string // this executable
	Log     *slog.Logger

	watchers sync.Map // by the name of an entry, a channel that is closed once its mount has ended and is cleared
}

// closePatience is how long a mount has to deliver its files to the nodes, and to close its overlay.
const closePatience = 10 * time.Second

// Create is like Client.MountRestore, but after an error the caller must Abandon the directory.
func (m *ChildMounts) Create(ctx context.Context, pages *pageapi.Client, r Restore, lineage uint32, tree *datadir.Tree) error {
	if err := m.make(); err != nil {
		return err
	}
	entry, lock, err := m.createRestore(ctx, pages, r, lineage, tree)
	if err != nil {
		return err
	}
	defer lock.Close()
	return m.start(ctx, entry)
}

// Mount makes an existing restore available, unless it is.
func (m *ChildMounts) Mount(ctx context.Context, r Restore) (*Clone, error) {
	if err := m.make(); err != nil {
		return nil, err
	}
	entry, err := m.findRestore(r)
	if err != nil {
		return nil, err
	}
	if p, _ := m.getProcesses(entry.Name); p.Mount.Alive() {
		return entry, m.awaitMount(ctx, entry, p.Mount)
	}
	return entry, m.start(ctx, entry)
}

func (m *ChildMounts) start(ctx context.Context, c *Clone) error {
	if err := m.end(ctx, c); err != nil {
		return err
	}
	if err := c.prepareMountPoint(m.Home); err != nil {
		return err
	}
	p, err := c.startMount(m.Home, m.Program)
	if err != nil {
		return err
	}
	cleared := make(chan struct{})
	m.watchers.Store(c.Name, cleared)
	go func() {
		defer close(cleared)
		p.Reap()
		if err := c.clearRestore(context.Background()); err != nil {
			m.Log.Warn("could not clean up after a mount", "directory", c.Dir, "error", err)
		}
	}()
	if err := m.putProcesses(c.Name, processes{Mount: p}); err != nil { // for a successor, if this process is killed
		p.Kill()
		return err
	}
	return m.awaitMount(ctx, c, p)
}

// end unmounts a restore, even one that a killed predecessor of this process has mounted.
func (m *ChildMounts) end(ctx context.Context, c *Clone) error {
	p, _ := m.getProcesses(c.Name) // only a power loss damages the file, and no process outlives that
	if p.Mount.Alive() {
		if err := p.Mount.End(ctx, closePatience, syscall.SIGTERM); err != nil {
			return err
		}
	}
	if cleared, ok := m.watchers.Load(c.Name); ok {
		select {
		case <-cleared.(chan struct{}):
			m.watchers.Delete(c.Name)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return c.clearRestore(ctx)
}

// entry returns nil for a restore that was never mounted: it has no entry, or an unfinished one. One whose entry cannot be
// read may be mounted.
func (m *ChildMounts) entry(name string) (*Clone, error) {
	c, err := m.Get(name)
	if _, absent := errors.AsType[*NotFoundError](err); absent || errors.Is(err, errUnfinished) {
		return nil, nil
	}
	return c, err
}

// EndAll unmounts all restores without giving them up, and deletes their entries, which Mount makes again. No server may
// be running. An entry that cannot be read is an error, but does not keep the others mounted.
func (m *ChildMounts) EndAll(ctx context.Context) error {
	names, err := m.names()
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range names {
		c, err := m.entry(name)
		if c == nil {
			errs = append(errs, err)
			continue
		}
		if err := m.end(ctx, c); err != nil {
			return err
		}
		if err := os.RemoveAll(m.dir(name)); err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}

// Abandon gives up the restore at a directory, or removes what an interrupted Create has left in the home.
func (m *ChildMounts) Abandon(ctx context.Context, dir string) error {
	name := restoreName(dir)
	c, err := m.entry(name)
	if err != nil {
		return err
	}
	if c == nil {
		return os.RemoveAll(m.dir(name))
	}
	if err := errors.Join(c.killServers(ctx), c.checkUnused()); err != nil {
		return err
	}
	if err := m.end(ctx, c); err != nil {
		return err
	}
	if c.hasOverlay() {
		if err := overlay.Abandon(OverlayOf(dir), c.Account.UID); err != nil {
			return err
		}
	}
	if err := m.releaseMount(ctx, c); err != nil {
		m.Log.Warn("a directory that is given up still has its lease", "directory", dir, "problem", err)
	}
	return os.RemoveAll(m.dir(name))
}

// KillServers ends the processes of PostgreSQL that use the restore at a directory.
func (m *ChildMounts) KillServers(ctx context.Context, dir string) error {
	c, err := m.entry(restoreName(dir))
	if c == nil {
		return err
	}
	return c.killServers(ctx)
}

// Kill kills the process that mounts a restore at a directory, which ends every request that waits for it.
func (m *ChildMounts) Kill(dir string) {
	p, _ := m.getProcesses(restoreName(dir)) // then it is not mounted
	p.Mount.Kill()
}
