package objectstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file gets the positions of mounts into the object store. Only the leader knows how far that is, so it records its
// findings in the cluster's state.

var mountPause = retry.Backoff{Min: 20 * time.Millisecond, Max: 5 * time.Second}

// nextChecks is how often Next is checked before the pause doubles. Eviction waits for it.
const nextChecks = 10

// mountCheck is the schedule for one mount that is not stored yet.
type mountCheck struct {
	pinned   uint64 // fsm.Mount.Pinned
	attempts int
	due      time.Time
}

// runMounts checks the mounts that are not stored yet, at once and then at growing intervals.
func (o *Objects) runMounts(ctx context.Context) error {
	var checks map[uint64]mountCheck
	for ctx.Err() == nil {
		s, err := o.cluster.Until(ctx, func(s *fsm.State) bool { return slices.ContainsFunc(s.Leases, awaitsBackup) })
		if err != nil {
			return err
		}
		checks = o.checkMounts(ctx, s, checks)
		wait := mountPause.Max
		for _, c := range checks {
			wait = min(wait, time.Until(c.due))
		}
		isNew := func(l fsm.Lease) bool { return awaitsBackup(l) && l.Mount.Pinned > s.Index }
		pause, cancel := context.WithTimeout(ctx, wait)
		_, _ = o.cluster.Until(pause, func(now *fsm.State) bool { return slices.ContainsFunc(now.Leases, isNew) }) // or one is due
		cancel()
	}
	return context.Cause(ctx)
}

func awaitsBackup(l fsm.Lease) bool {
	return l.IsMount() && (l.Mount.Backup != command.MountStored || awaitsNext(l))
}

func awaitsNext(l fsm.Lease) bool {
	return l.Mount.NextBackup != "" && l.Mount.NextBackup != command.MountStored
}

// checkMounts stores the mounts that are new or due, and returns the next schedule, by lease.
func (o *Objects) checkMounts(ctx context.Context, s *fsm.State, before map[uint64]mountCheck) map[uint64]mountCheck {
	checks := map[uint64]mountCheck{}
	for _, l := range s.Leases {
		if !awaitsBackup(l) {
			continue
		}
		c := before[l.Number]
		if c.pinned != l.Mount.Pinned {
			c = mountCheck{pinned: l.Mount.Pinned}
		}
		if time.Until(c.due) <= 0 {
			c.attempts++
			pause := mountPause.After(c.attempts)
			if err := o.storeMount(ctx, s, l); err != nil {
				o.opt.Log.Debug("could not store the position of a mount", "error", err) // the status shows a lasting failure
			} else if awaitsNext(l) {
				pause = mountPause.After(1 + c.attempts/nextChecks)
			}
			c.due = time.Now().Add(pause)
		}
		checks[l.Number] = c
	}
	return checks
}

// storeMount advances the backup of a mount's positions, if this node leads.
func (o *Objects) storeMount(ctx context.Context, s *fsm.State, l fsm.Lease) error {
	if !o.cluster.IsLeader() {
		return nil
	}
	known := command.SetMountBackup{Lease: l.Number, Pinned: l.Mount.Pinned, Backup: l.Mount.Backup, NextBackup: l.Mount.NextBackup}
	found := known
	var failure error
	if found.Backup != command.MountStored {
		found.Backup, failure = o.storePosition(ctx, s, l, l.Position())
	}
	if awaitsNext(l) && failure == nil {
		found.NextBackup, failure = o.storePosition(ctx, s, l, l.Mount.Next)
	}
	if found == known {
		return failure
	}
	_, err := o.cluster.Propose(ctx, &found)
	return errors.Join(failure, err)
}

// storePosition writes a root if a position of a lease lacks nothing else, and returns what it lacks then.
func (o *Objects) storePosition(ctx context.Context, s *fsm.State, l fsm.Lease, at command.Position) (command.MountBackup, error) {
	state, err := backupOf(s, at, func(b *fsm.Branch, from pg.LSN) (pg.LSN, error) { return o.replayableFrom(ctx, s, b, from) })
	if state != command.LacksLease {
		if l.Protected() { // a first backup waits for the archive too
			o.opt.Archive.Hurry()
		}
		return state, err
	}
	if l.Mount.KeepsLimit {
		if o.needsDamaged(ctx, s, at) {
			return command.LacksRepair, errors.New("the position needs a damaged object")
		}
		if err := o.checkManifests(ctx, s, at.Branch); err != nil {
			return command.LacksHistory, err
		}
	}
	if err := o.WriteRoot(ctx); err != nil { // it also lists the layers that were relied on
		return state, err
	}
	return command.MountStored, nil
}

// needsDamaged reports whether a recovery of a position needs a layer or a manifest that has proven damage.
func (o *Objects) needsDamaged(ctx context.Context, s *fsm.State, at command.Position) bool {
	spoiled := o.spoiledLineages(ctx, s)
	needed := at.LSN
	for _, b := range slices.Backward(s.Line(at.Branch)) {
		unreadable := func(m fsm.Manifest) bool {
			return m.Branch == b.Number && !o.Source.Readable(ctx, m.Branch, m.Shard, needed)
		}
		if spoiled[b.Number] && (s.Named.Number(b.Number) != nil || slices.ContainsFunc(s.Manifests, unreadable)) {
			return true
		}
		needed = min(needed, b.Fork)
	}
	return false
}

// checkManifests fails while the backup of a lineage or its ancestors is being rebuilt, when the cluster's state names
// manifests that are gone. It reads each manifest only once.
func (o *Objects) checkManifests(ctx context.Context, s *fsm.State, branch uint32) error {
	var line []uint32
	for _, b := range s.Line(branch) {
		line = append(line, b.Number)
	}
	_, err := o.Source.Manifests(ctx, line, s.Shards)
	return err
}

// backupOf returns what a recovery would lack to read a position, or LacksLease if a new root is all that it needs.
// archived returns the end of the complete records in a lineage's contiguous WAL in the object store.
func backupOf(s *fsm.State, at command.Position, archived func(b *fsm.Branch, from pg.LSN) (pg.LSN, error)) (command.MountBackup, error) {
	line := s.Line(at.Branch)
	if len(line) == 0 {
		return command.LacksBase, nil
	}
	size := systemOf(s, at.Branch).SegmentSize
	for i, b := range line {
		needed := at.LSN
		if i+1 < len(line) {
			needed = line[i+1].Fork
		}
		if named := s.Named.Number(b.Number); named != nil {
			if !backup.ReachesFork(max(named.BackedUp(), b.Fork), needed) {
				return command.LacksHistory, nil
			}
			continue
		}
		layers, _ := s.BackedUp(b.Number)
		if layers == 0 && b.Parent == 0 {
			return command.LacksBase, nil
		}
		from := max(b.Fork, b.Begin)
		if layers != 0 {
			metadata, _ := s.Manifest(b.Number, placement.Metadata)
			from = max(from, metadata.LSN) // where a recovery begins to replay
		}
		if readableTo(from, size) >= needed {
			continue
		}
		end, err := archived(b, from)
		if err != nil || readableTo(end, size) < needed {
			return command.LacksHistory, err
		}
	}
	return command.LacksLease, nil
}

// readableTo returns the last readable LSN of a lineage whose last record ends at end.
func readableTo(end pg.LSN, size wal.SegmentSize) pg.LSN {
	if end == 0 {
		return 0
	}
	return size.SkipHeader(end)
}

// replayableFrom returns the end of the complete records in a lineage's contiguous WAL in the object store. It lists the
// archive unless the archiver of that lineage knows, and no object is damaged.
func (o *Objects) replayableFrom(ctx context.Context, s *fsm.State, b *fsm.Branch, from pg.LSN) (pg.LSN, error) {
	archiver, _ := o.opt.Archive.StatusOf(b.Number)
	end := archiver.End
	if end == 0 || archiver.Begin > from || len(o.Damage.Objects()) > 0 {
		listed, err := o.listArchive(ctx, systemOf(s, b.Number).ID)
		if err != nil {
			return 0, err
		}
		end, err = listed.WALEnd(b.Number, from)
		if err != nil {
			return 0, err
		}
	}
	progress, _ := o.store.Progress(b.Number)
	boundaries := []pg.LSN{archiver.PieceEnd, progress.Resume}
	for _, child := range s.Branches {
		if child.Parent == b.Number {
			boundaries = append(boundaries, child.Fork)
		}
	}
	return lastRecordEnd(end, systemOf(s, b.Number).SegmentSize, boundaries), nil
}

// lastRecordEnd returns an LSN up to which archived WAL has complete records. A piece ends with a record, but a whole
// segment may not, so then only the known boundaries of records count.
func lastRecordEnd(archived pg.LSN, size wal.SegmentSize, boundaries []pg.LSN) (end pg.LSN) {
	if size.Offset(archived) != 0 {
		return archived
	}
	for _, at := range boundaries {
		if at <= readableTo(archived, size) {
			end = max(end, at)
		}
	}
	return end
}

// listArchive describes the WAL of one history, with the lineages of the next root.
func (o *Objects) listArchive(ctx context.Context, id archive.ID) (*backup.Contents, error) {
	inv, err := archive.List(ctx, o.Store, id)
	if err != nil {
		return nil, err
	}
	listed := &backup.Contents{Objects: map[string]store.Info{}, Damaged: o.Damage.Objects()}
	for _, object := range inv.Entries() {
		listed.Objects[object.Name] = store.Info{Name: object.Name}
	}
	if root, ok := o.root(); ok {
		listed.Roots = []*backup.Root{&root}
	}
	return listed, nil
}

// leaseRecord returns what a root says of a lease. Renewals and the progress of a mount do not change it.
func leaseRecord(l fsm.Lease) backup.Lease {
	m := l.Mount
	record := backup.Lease{
		Number: l.Number, Branch: l.Branch, LSN: l.LSN, Seconds: l.Seconds, Holder: l.Holder, Owner: l.Owner, History: !l.Moment || m.History, Kept: l.Kept,
		Mount: backup.Mount{ID: m.ID, Role: m.Role, NextBranch: m.Next.Branch, NextLSN: m.Next.LSN, KeepsLimit: m.KeepsLimit, Mismatch: m.Mismatch},
	}
	if m.KeepsLimit {
		record.Mount.Timeline = m.Timeline
	}
	return record
}
