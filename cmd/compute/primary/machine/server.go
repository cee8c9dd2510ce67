package machine

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/mountserver"
	"everpage/cmd/compute/postmaster"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// clearTimeout bounds the wait for the children of a dead postmaster.
const clearTimeout = time.Minute

// server implements primary.Server.
type server struct {
	*postmaster.Child
	*launch
	access  access
	started chan struct{} // is closed once its postmaster says that it is ready
	cleared chan struct{}
}

// IsOpen implements primary.Server.
func (s *server) IsOpen() bool {
	select {
	case <-s.started:
		return s.access == asConfigured && !s.HasExited()
	default:
		return false
	}
}

// Started implements primary.Server.
func (s *server) Started() <-chan struct{} { return s.started }

// awaitReady closes started.
func (s *server) awaitReady() {
	for postmaster.PIDFileIn(clone.OverlayOf(s.dir)).Read().Status != "ready" {
		select {
		case <-s.Child.Exited():
			return
		case <-time.After(startPoll):
		}
	}
	close(s.started)
}

// Reload implements primary.Server.
func (s *server) Reload() { s.Signal(syscall.SIGHUP) }

// Abort implements primary.Server.
func (s *server) Abort() { go s.mounts.Kill(s.dir) }

// Exited implements primary.Server.
func (s *server) Exited() <-chan struct{} { return s.cleared }

// DeliverWAL implements primary.Machine.
func (m *Machine) DeliverWAL(ctx context.Context, pages *pageapi.Client, id string) error {
	dir := m.dataDir(id)
	return mountserver.DeliverWAL(ctx, clone.OverlayOf(dir), dir, pages, m.Log)
}

// mount makes a directory available, within the present limit if that is possible.
func (m *Machine) mount(ctx context.Context, dir string) error {
	entry, err := m.mounts.Mount(ctx, m.describeMount(dir))
	if err != nil {
		return err
	}
	if limit, _ := overlay.ReadLimit(clone.OverlayOf(dir)); limit == m.Disk {
		return nil
	}
	if err := m.mounts.Resize(ctx, entry, m.Disk, m.Output); err != nil {
		m.Log.Warn(`the directory keeps its limit; "everpage history fail-over" makes one with the new limit`, "reason", err)
	}
	return nil
}

// dispose lets a take-over replace a directory that cannot be mounted, which would otherwise be resumed again and again.
func (m *Machine) dispose(ctx context.Context, dir string) error {
	if ctx.Err() != nil { // it was only interrupted
		return nil
	}
	if err := m.unmountAll(ctx); err != nil {
		return err
	}
	return overlay.Dispose(clone.OverlayOf(dir), m.Account.UID)
}

func (m *Machine) link(dir string) error {
	if err := os.Remove(m.path(currentLink)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return os.Symlink(filepath.Base(dir), m.path(currentLink))
}

// clearAfter kills what a postmaster leaves behind. A backend can go on answering without it.
func (m *Machine) clearAfter(s *server, dir string) {
	defer close(s.cleared)
	<-s.Child.Exited()
	s.KillPaused()
	ctx, cancel := context.WithTimeout(context.Background(), clearTimeout)
	defer cancel()
	if err := m.mounts.KillServers(ctx, dir); err != nil { // they have their signal, and never run again
		m.Log.Warn("processes of the server remain", "error", err)
	}
}

// withSetting returns a configuration file in which a setting has a value. That is the same file if it has that already.
func withSetting(content []byte, name, value string) []byte {
	var others []byte
	isSet := false
	for line := range strings.Lines(string(content)) {
		if n, v, ok := pg.ParseSetting(line); ok && n == name {
			isSet = v == value
		} else {
			others = append(others, strings.TrimSuffix(line, "\n")+"\n"...)
		}
	}
	if isSet {
		return content
	}
	return append(others, pg.SettingLine(name, value)...)
}
