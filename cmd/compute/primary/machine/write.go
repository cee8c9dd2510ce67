package machine

import (
	"context"
	"fmt"
	"os"
	"time"

	"everpage/cluster/mountmode"
	"everpage/cmd/compute/clone"
	"everpage/cmd/compute/restore"
	"everpage/cmd/compute/takeover"
	"everpage/cmd/internal/keptfiles"
	"everpage/cmd/target"
	"everpage/pageapi"
	"everpage/pageapi/datadir"
	"everpage/pageapi/fusefs"
	"everpage/wal/disk"
)

// This file plans and mounts the directory of a successor.

const (
	// positionTimeout bounds the wait for nodes that make no progress toward the successor's position.
	positionTimeout = 30 * time.Second
	// forkLease is for how long the position is retained if nothing follows the successor, nor revokes its take-over.
	forkLease = 24 * time.Hour
)

func (m *Machine) request() restore.Request {
	return restore.Request{InPlace: true, TakeOver: true, Mount: true, Disk: m.Disk, Mode: mountmode.Disposable}
}

func (m *Machine) newPlan(pages *pageapi.Client, src *pageapi.Snapshot, dir string, purpose datadir.Purpose, kept *keptSet) (*restore.Plan, error) {
	plan, err := m.request().NewPlan(pages, src, dir, purpose)
	if err != nil {
		return nil, err
	}
	if kept.hasConfiguration() {
		plan.Options.Configuration = noConfiguration
	}
	return plan, nil
}

// adoptSettings gives a tree the settings with which its server will run, if those are kept ones.
func (m *Machine) adoptSettings(tree *datadir.Tree, kept *keptSet, segmentSize uint32) {
	if !kept.hasConfiguration() {
		return
	}
	var files []datadir.ConfigFile
	for _, f := range kept.files[keptfiles.Configuration] {
		if f.Mode.IsRegular() {
			files = append(files, datadir.ConfigFile{Path: f.Path, Content: f.Content})
		}
	}
	tree.Settings = datadir.Settings(files)
	for _, o := range clone.FitWAL(m.Disk, segmentSize, tree.Settings) {
		tree.Settings[o.Name] = o.Value
	}
}

func (m *Machine) describeMount(dir string) clone.Restore {
	r := m.request().Mounted(dir, m.Account, m.Servers, m.Access)
	directories, _ := m.Directories() // then none counts
	for _, d := range directories {
		r.Reclaimable += disk.Used(clone.OverlayOf(m.dataDir(d.ID)))
	}
	return r
}

func (m *Machine) resolver(pages *pageapi.Client) *target.Resolver {
	return &target.Resolver{Client: pages, Timeout: positionTimeout, Holder: "primary", Quiet: true, Messages: m.Output}
}

// Reach implements primary.Machine.
func (m *Machine) Reach(ctx context.Context, pages *pageapi.Client, at pageapi.Position) (pageapi.Position, error) {
	point, err := m.resolver(pages).Resolve(ctx, target.Spec{LSN: at.LSN.String(), Branch: fmt.Sprint(at.Branch)})
	if err != nil {
		return at, err
	}
	return pageapi.Position{Branch: at.Branch, LSN: point.LSN}, nil
}

// Write implements primary.Machine.
func (m *Machine) Write(ctx context.Context, t *takeover.TakeOver, mountID string, at pageapi.Position) error {
	pages, dir := t.Admin, m.dataDir(t.ID)
	if err := m.makeRoom(); err != nil {
		return err
	}
	src, err := pages.Snapshot(ctx, at)
	if err != nil {
		return err
	}
	kept, err := fetchKept(ctx, pages, keptfiles.Parts...)
	if err != nil {
		return err
	}
	plan, err := m.newPlan(pages, src, dir, datadir.Purpose{Latest: !t.HasTarget, TakeOver: t.ID}, kept)
	if err != nil {
		return err
	}
	var in *inheritance
	if kept.Directory == "" { // the predecessor is an attached server
		legacy := t.Inherit(ctx, pages, src, takeover.Space{Dir: m.Dir, Reserved: m.Disk})
		defer legacy.Close()
		in = m.inheritAttached(legacy)
	} else if in, err = kept.inherit(ctx, t, src); err != nil {
		return err
	}
	plan.Options.Inheritance = &in.Inheritance
	if err := plan.Reserve(ctx, forkLease); err != nil {
		return err
	}
	tree := plan.Tree
	m.adoptSettings(tree, kept, src.SegmentSize())
	kept.noteLosses(in, t, tree)
	if err := m.Account.Owner().Claim(fusefs.WALPoint(dir)); err != nil {
		return err
	}
	mount := m.describeMount(dir)
	mount.MountID = mountID
	if err := m.mounts.Create(ctx, pages, mount, src.Position().Branch, tree); err != nil {
		return err
	}
	m.logDirectory(tree, kept)
	m.hasSeeded = false
	if err := m.install(dir, in); err != nil {
		return err
	}
	return m.inDirectory(dir, func(root *os.Root) error {
		if err := m.replaceLostKey(ctx, pages, root, kept.Missing); err != nil {
			return err
		}
		return m.admitClients(ctx, pages, root)
	})
}

// inheritAttached logs nothing for the first directory of a new database, which has nothing to inherit.
func (m *Machine) inheritAttached(legacy *takeover.Legacy) *inheritance {
	in := &inheritance{Inheritance: legacy.Inheritance}
	if m.hasSeeded {
		return in
	}
	for _, warning := range legacy.Warnings {
		in.notices = append(in.notices, notice{noticeSlots, warning})
	}
	for _, note := range legacy.Notes {
		m.Log.Info(note)
	}
	return in
}

func (m *Machine) logDirectory(tree *datadir.Tree, kept *keptSet) {
	m.Log.Info("mounted the successor", "lsn", tree.At, "timeline", tree.Timeline)
	for _, d := range tree.Damaged {
		m.Log.Warn("damaged: " + d.String())
	}
	if m.hasSeeded || kept.hasConfiguration() {
		return
	}
	for _, note := range tree.Notes {
		m.Log.Info(note)
	}
}
