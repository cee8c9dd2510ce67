package machine

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"everpage/cmd/clone"
	"everpage/cmd/primary"
	"everpage/pageapi/overlay"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

const (
	quorumSetting = "synchronous_standby_names"
	autoConf      = "postgresql.auto.conf"
	// settingPoll is how soon an ALTER SYSTEM of that setting is reverted.
	settingPoll = 100 * time.Millisecond
	// clearTimeout bounds the wait for the children of a dead postmaster.
	clearTimeout = time.Minute
)

// server implements primary.Server.
type server struct {
	*process
	setting atomic.Pointer[string]
	cleared chan struct{}
}

// Require implements primary.Server.
func (s *server) Require(setting string) { s.setting.Store(&setting) }

// Exited implements primary.Server.
func (s *server) Exited() <-chan struct{} { return s.cleared }

// Start implements primary.Machine.
func (m *Machine) Start(ctx context.Context, id, setting string) (primary.Server, error) {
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
	if err := m.owner().Do(func() error { return admitClients(dir) }); err != nil {
		return nil, err
	}
	if _, err := m.writeQuorum(dir, setting); err != nil {
		return nil, err
	}
	if err := m.link(dir); err != nil {
		return nil, err
	}
	cmd := m.command(bin, "postgres", m.arguments(dir)...)
	cmd.Stdout, cmd.Stderr = m.Output, m.Output
	p, err := start(cmd)
	if err != nil {
		return nil, err
	}
	s := &server{process: p, cleared: make(chan struct{})}
	s.Require(setting)
	go m.keepQuorum(s, dir)
	go m.clearAfter(s, dir)
	return s, nil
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

// keepQuorum applies the required setting, and reverts any other, until the server exits.
func (m *Machine) keepQuorum(s *server, dir string) {
	tick := time.NewTicker(settingPoll)
	defer tick.Stop()
	failing := false
	for {
		select {
		case <-s.exited:
			return
		case <-tick.C:
		}
		setting := *s.setting.Load()
		changed, err := m.writeQuorum(dir, setting)
		if changed {
			m.Log.Info("setting "+quorumSetting+", which only this command may change", "value", setting)
			s.signal(syscall.SIGHUP)
		}
		if err != nil && !failing && !s.hasExited() {
			m.Log.Warn("could not set "+quorumSetting, "error", err)
		}
		failing = err != nil
	}
}

// writeQuorum makes postgresql.auto.conf, which the server reads last, have a setting. An empty one changes nothing.
func (m *Machine) writeQuorum(dir, setting string) (changed bool, _ error) {
	if setting == "" {
		return false, nil
	}
	path := filepath.Join(dir, autoConf)
	err := m.owner().Do(func() error {
		content, err := os.ReadFile(path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		wanted := withSetting(content, quorumSetting, setting)
		if bytes.Equal(wanted, content) {
			return nil
		}
		changed = true
		return disk.Replace(path, wanted)
	})
	return changed && err == nil, err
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
