package machine

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"time"

	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/mountserver"
	"everpage/cmd/compute/postmaster"
	"everpage/cmd/compute/primary"
	"everpage/cmd/internal/keptfiles"
	"everpage/pageapi/overlay"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file starts the server of a directory, and follows its reloads.

const (
	startPoll  = 5 * time.Millisecond
	reloadPoll = 250 * time.Millisecond
	// loadTimeout is how long a postmaster is watched while it loads its configuration. The lock is not, meanwhile.
	loadTimeout = 30 * time.Second
)

// access says whom a server admits.
type access int

const (
	asConfigured access = iota
	localOnly
)

// Start implements primary.Machine.
func (m *Machine) Start(ctx context.Context, id string) (primary.Server, error) {
	dir := m.dataDir(id)
	control, err := overlay.ReadControl(clone.OverlayOf(dir))
	if err != nil {
		return nil, err
	}
	bin, err := m.findServer(ctx, control.Major)
	if err != nil {
		return nil, err
	}
	if err := m.mount(ctx, dir); err != nil {
		return nil, errors.Join(err, m.dispose(ctx, dir))
	}
	if err := m.link(dir); err != nil {
		return nil, err
	}
	l := &launch{Machine: m, bin: bin, dir: dir, arguments: m.arguments(m.path(currentLink))}
	if err := l.prepare(control); err != nil {
		return nil, err
	}
	return l.start(ctx)
}

// prepare completes the files and the arguments.
func (l *launch) prepare(control pg.ControlFile) error {
	level, rejection, err := l.accept()
	if err != nil {
		return err
	}
	err = l.inDirectory(l.dir, func(root *os.Root) error {
		if rejection != nil {
			if err := l.post(root, notice{noticeSettings, "PostgreSQL has rejected the settings: " + rejection.Error()}); err != nil {
				return err
			}
		}
		return errors.Join(
			removeFile(root, keptfiles.UnloggedFile),
			removeFile(root, keptfiles.NoticePath(noticeAccess)),
			removeFile(root, keptfiles.NoticePath(keptfiles.NoticeReload)))
	})
	if err != nil {
		return err
	}
	if err := l.dropInitdbBuffers(control.Major); err != nil {
		return err
	}
	if err := l.protectCopies(); err != nil {
		return err
	}
	if err := l.recordInForce(time.Now()); err != nil {
		return err
	}
	if err := l.fitWAL(control.WALSegmentSize); err != nil {
		return err
	}
	if err := l.compute(); err != nil {
		return err
	}
	if err := l.forgetUnarchived(wal.SegmentSize(control.WALSegmentSize)); err != nil {
		return err
	}
	return l.keepWALLevel(level, control)
}

// fitWAL lowers the WAL settings that this machine's disk is too small for. The files stay as they are, for the next machine.
func (l *launch) fitWAL(segmentSize uint32) error {
	settings, err := l.values()
	if err != nil {
		return err
	}
	options := parseOptions(l.Options)
	for _, o := range clone.FitWAL(l.Disk, segmentSize, settings) {
		if _, isGiven := options[o.Name]; !isGiven {
			l.Log.Warn("lowering a setting on this machine", "name", o.Name, "value", o.Value, "reason", o.Reason)
			l.arguments = append(l.arguments, "-c", o.Name+"="+o.Value)
		}
	}
	return nil
}

// forgetUnarchived deletes the marks of segments if no archiver will run. They would retain the history for ever.
func (l *launch) forgetUnarchived(size wal.SegmentSize) error {
	statusDir := path.Join(l.dir, keptfiles.ArchiveStatusDir)
	entries, err := os.ReadDir(statusDir)
	if err != nil {
		return err
	}
	entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool {
		_, isReady := keptfiles.ReadySegment(e.Name(), size)
		return !isReady
	})
	if len(entries) == 0 {
		return nil
	}
	mode, err := l.show("archive_mode")
	if err != nil || mode != "off" {
		return err
	}
	return l.inDirectory(statusDir, func(root *os.Root) (err error) {
		for _, e := range entries {
			err = errors.Join(err, root.Remove(e.Name()))
		}
		return err
	})
}

// keepWALLevel keeps a server from running with wal_level = minimal, with which it would sync new relations instead of logging
// them. It then has the level in its pg_control. Forcing one level would override a user's logical.
func (l *launch) keepWALLevel(configured string, control pg.ControlFile) error {
	level := ""
	if configured == "minimal" {
		level = "replica"
		if control.WALLevel == pg.WALLevelLogical {
			level = "logical"
		}
		l.Log.Warn("wal_level = minimal would keep changes from the nodes; the server keeps its previous level", "wal_level", level)
		l.arguments = append(l.arguments, "-c", "wal_level="+level)
	}
	return mountserver.WriteOverriddenWALLevel(l.dir, level)
}

// start returns a server that has exited if it cannot start for another reason than its access rules and keys.
func (l *launch) start(ctx context.Context) (primary.Server, error) {
	mode := asConfigured
	p, hasLoaded, err := l.startPostmaster(ctx, nil)
	if err == nil && !hasLoaded {
		mode = localOnly
		p, err = l.startRestricted(ctx, p)
	}
	if err != nil {
		return nil, err
	}
	s := &server{Child: p, launch: l, access: mode, started: make(chan struct{}), cleared: make(chan struct{})}
	go s.awaitReady()
	go l.clearAfter(s, l.dir)
	go l.forwardMountLog(l.dir, s.cleared)
	go s.followReloads()
	return s, nil
}

// startPostmaster waits until the postmaster has loaded its configuration, or has exited.
func (l *launch) startPostmaster(ctx context.Context, more []string) (_ *postmaster.Child, hasLoaded bool, _ error) {
	cmd := l.command(l.bin, "postgres", slices.Concat(l.arguments, more)...)
	cmd.Stdout, cmd.Stderr = l.Output, l.Output
	p, err := postmaster.Start(cmd)
	if err != nil {
		return nil, false, err
	}
	ctx, cancel := context.WithTimeout(ctx, loadTimeout)
	defer cancel()
	for postmaster.PIDFileIn(clone.OverlayOf(l.dir)).Read().Status == "" && ctx.Err() == nil {
		select {
		case <-p.Exited():
			return p, false, nil
		case <-time.After(startPoll):
		}
	}
	return p, true, nil
}

// followReloads records the settings that each reload puts in force, and ends a restricted server once it need not be.
func (s *server) followReloads() {
	last := mountserver.LastReload(s.dir)
	for {
		select {
		case <-s.Child.Exited():
			return
		case <-time.After(reloadPoll):
		}
		reload := mountserver.LastReload(s.dir)
		if reload.Equal(last) {
			continue
		}
		last = reload
		_, rejection := s.show("wal_level")
		if err := s.noteErrors(rejection); err != nil {
			s.Log.Warn("could not examine the configuration", "error", err)
		}
		if rejection != nil {
			continue
		}
		if err := s.recordInForce(reload); err != nil {
			s.Log.Warn("could not record the settings that are in force", "error", err)
		}
		s.warnOfOverridden()
		if s.access == localOnly {
			s.endRestriction()
		}
	}
}
