package machine

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"everpage/cmd/clone"
	"everpage/cmd/sortorder"
	"everpage/cmd/takeover"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/wal/disk"
	"everpage/wal/pg"
)

// This file plans and mounts the directory of a successor.

const (
	checkTimeout = time.Minute
	// positionTimeout bounds the wait for nodes that make no progress toward the successor's position.
	positionTimeout = 30 * time.Second
	// forkLease is for how long the position is retained if nothing follows the successor, nor revokes its take-over.
	forkLease = 24 * time.Hour
	// trialDir stands for a data directory in a check.
	trialDir = "trial"
)

// Check implements primary.Machine.
func (m *Machine) Check(ctx context.Context, pages *pageapi.Client) error {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if err := m.checkPort(); err != nil {
		return err
	}
	src, err := pages.Snapshot(ctx, pageapi.Position{})
	if err != nil {
		return err
	}
	bin, err := clone.FindServer(ctx, src.Major(), m.Bin)
	if err != nil {
		return err
	}
	dir := m.path(trialDir)
	defer m.deleteFiles(dir)
	options, err := m.planOptions(dir, src.SegmentSize())
	if err != nil {
		return err
	}
	tree, err := pageapi.PlanTrial(ctx, src, options)
	if err != nil {
		return err
	}
	if err := m.describeMount(dir).Check(tree); err != nil {
		return err
	}
	libraries, isOption := parseOptions(m.Options)["shared_preload_libraries"]
	if !isOption {
		libraries = tree.Settings["shared_preload_libraries"]
	}
	missing, err := clone.MissingLibraries(libraries, bin)
	if err != nil {
		return err
	}
	if len(missing) > 0 {
		return fmt.Errorf("shared_preload_libraries lists %s, which the server in %s lacks", strings.Join(missing, ", "), bin)
	}
	if findings := clone.Sorter(src.Major()).Examine(ctx, src, src.LSN()); findings.Verdict() == sortorder.OrderDiffers {
		return errors.New(findings.Summary() + "; use a machine with the primary's C library and ICU")
	}
	return nil
}

func (m *Machine) planOptions(dir string, segmentSize uint32) (datadir.Options, error) {
	if least := clone.LeastDisk(segmentSize); m.Disk < least {
		return datadir.Options{}, fmt.Errorf("--disk %s is too small for WAL segments of %s: specify at least %dMB",
			pg.PrettySize(m.Disk), pg.PrettySize(int64(segmentSize)), least>>20)
	}
	return datadir.Options{
		InPlace: true, Mounted: true, Disposable: true, KeepDamage: true, WALKeepSize: clone.WALKeepSize(m.Disk),
		TablespaceTarget: datadir.TablespacesBeside(dir, nil),
		LocaleExists:     clone.Locales(),
		PathExists: func(path string) bool {
			_, err := os.Stat(path)
			return err == nil
		},
		Overrides: func(settings map[string]string) []datadir.Override {
			return clone.FitWAL(m.Disk, segmentSize, settings)
		},
	}, nil
}

func (m *Machine) describeMount(dir string) clone.Restore {
	r := clone.Restore{
		Dir: dir, Account: m.Account, Servers: m.Servers, Access: m.Access, Role: pageapi.MountPrimary, Disk: m.Disk, KeepsLimit: true, Disposable: true,
	}
	directories, _ := m.Directories() // then none counts
	for _, d := range directories {
		r.Reclaimable += disk.Used(clone.OverlayOf(m.dataDir(d.ID)))
	}
	return r
}

func (m *Machine) resolver(pages *pageapi.Client) *target.Resolver {
	return &target.Resolver{Client: pages, Timeout: positionTimeout, Holder: "primary", Quiet: true, Messages: m.Output}
}

// Write implements primary.Machine.
func (m *Machine) Write(ctx context.Context, t *takeover.TakeOver, mountID string, at pageapi.Position) error {
	pages, dir := t.Admin, m.dataDir(t.ID)
	if err := m.supervise(); err != nil {
		return err
	}
	point, err := m.resolver(pages).Resolve(ctx, target.Spec{LSN: at.LSN.String(), Branch: fmt.Sprint(at.Branch)})
	if err != nil {
		return err
	}
	src, err := pages.Snapshot(ctx, pageapi.Position{Branch: at.Branch, LSN: point.LSN})
	if err != nil {
		return err
	}
	options, err := m.planOptions(dir, src.SegmentSize())
	if err != nil {
		return err
	}
	legacy := t.Inherit(ctx, pages, src, takeover.Space{Dir: m.Dir, Reserved: m.Disk})
	defer legacy.Close()
	options.Inheritance = &legacy.Inheritance
	options.Purpose = datadir.Purpose{Latest: !t.HasTarget, TakeOver: t.ID}
	tree, err := pages.PlanDirectory(ctx, src, options, forkLease)
	if err != nil {
		return err
	}
	takeover.CarryFreeSpace(ctx, pages, src, tree, !t.HasTarget)
	if err := m.owner().Claim(fusefs.WALPoint(dir)); err != nil {
		return err
	}
	mount := m.describeMount(dir)
	mount.MountID = mountID
	if _, err := m.mounts.MountRestore(ctx, pages, mount, src.Position().Branch, tree); err != nil {
		return err
	}
	m.logDirectory(tree, legacy, m.hasSeeded)
	m.hasSeeded = false
	return nil
}

// logDirectory omits the notes for the first directory of a new database, which has nothing to inherit.
func (m *Machine) logDirectory(tree *datadir.Tree, legacy *takeover.Legacy, isFirst bool) {
	m.Log.Info("mounted the successor", "lsn", tree.At, "timeline", tree.Timeline, "kept", strings.Join(legacy.Kept, ", "))
	for _, text := range slices.Concat(legacy.Warnings, tree.Required) {
		m.Log.Warn(text)
	}
	for _, d := range tree.Damaged {
		m.Log.Warn("damaged: " + d.String())
	}
	if isFirst {
		return
	}
	for _, note := range slices.Concat(legacy.Notes, tree.Notes) {
		m.Log.Info(note)
	}
}
