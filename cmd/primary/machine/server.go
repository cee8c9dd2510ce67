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

	"everpage/cmd/clone"
	"everpage/cmd/mountserver"
	"everpage/cmd/primary"
	"everpage/pageapi"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// clearTimeout bounds the wait for the children of a dead postmaster.
const clearTimeout = time.Minute

// server implements primary.Server.
type server struct {
	*process
	cleared chan struct{}
}

// Exited implements primary.Server.
func (s *server) Exited() <-chan struct{} { return s.cleared }

// Start implements primary.Machine.
func (m *Machine) Start(ctx context.Context, id string) (primary.Server, error) {
	dir := m.dataDir(id)
	control, err := overlay.ReadControl(clone.OverlayOf(dir))
	if err != nil {
		return nil, err
	}
	bin, err := clone.FindServer(ctx, control.Major, m.Bin)
	if err != nil {
		return nil, err
	}
	if err := m.mount(ctx, dir); err != nil {
		return nil, errors.Join(err, m.dispose(ctx, dir))
	}
	if err := m.owner().Do(func() error { return m.admitClients(dir) }); err != nil {
		return nil, err
	}
	arguments, err := m.keepWALLevel(bin, dir, control, m.arguments(dir))
	if err != nil {
		return nil, err
	}
	if err := m.link(dir); err != nil {
		return nil, err
	}
	cmd := m.command(bin, "postgres", arguments...)
	cmd.Stdout, cmd.Stderr = m.Output, m.Output
	p, err := start(cmd)
	if err != nil {
		return nil, err
	}
	s := &server{process: p, cleared: make(chan struct{})}
	go m.clearAfter(s, dir)
	go m.forwardMountLog(dir, s.cleared)
	return s, nil
}

// keepWALLevel returns the arguments of a server that does not run with wal_level = minimal, with which it would sync new relations
// instead of logging them. It then keeps the level in its pg_control. Forcing one level would override a user's logical.
func (m *Machine) keepWALLevel(bin, dir string, control pg.ControlFile, arguments []string) ([]string, error) {
	const logical = 2 // WAL_LEVEL_LOGICAL
	var configured strings.Builder
	show := m.command(bin, "postgres", append([]string{"-C", "wal_level"}, arguments...)...)
	show.Stdout = &configured
	level := ""
	if run(show, "") == nil && strings.TrimSpace(configured.String()) == "minimal" { // the server logs an invalid configuration itself
		level = "replica"
		if control.WALLevel == logical {
			level = "logical"
		}
		m.Log.Warn("wal_level = minimal would keep changes from the nodes; the server keeps its previous level", "wal_level", level)
		arguments = append(arguments, "-c", "wal_level="+level)
	}
	return arguments, mountserver.WriteOverriddenWALLevel(dir, level)
}

// DeliverWAL implements primary.Machine.
func (m *Machine) DeliverWAL(ctx context.Context, pages *pageapi.Client, id string) error {
	dir := m.dataDir(id)
	return mountserver.DeliverWAL(ctx, clone.OverlayOf(dir), dir, pages, m.Log)
}

// mount makes a directory available, within the present limit if that is possible.
func (m *Machine) mount(ctx context.Context, dir string) error {
	if err := m.supervise(); err != nil {
		return err
	}
	name, err := m.mounts.FindRestore(ctx, m.describeMount(dir))
	if err != nil {
		return err
	}
	state, err := m.mounts.Start(ctx, name)
	if err != nil {
		return err
	}
	if limit, _ := overlay.ReadLimit(clone.OverlayOf(dir)); limit == m.Disk {
		return nil
	}
	if err := m.mounts.Resize(ctx, state.Clone, m.Disk); err != nil {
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
	<-s.exited
	s.signalStopped(syscall.SIGKILL)
	ctx, cancel := context.WithTimeout(context.Background(), clearTimeout)
	defer cancel()
	if err := m.home.KillServers(ctx, dir); err != nil { // they have their signal, and never run again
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
