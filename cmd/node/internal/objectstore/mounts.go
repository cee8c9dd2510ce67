package objectstore

import (
	"context"
	"errors"
	"slices"
	"time"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/follow"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file gets the positions of mounts into the object store. Only the leader knows how far that is, so it records its
// findings in the cluster's state.

var mountPause = retry.Backoff{Min: 20 * time.Millisecond, Max: 5 * time.Second}

// runMounts checks the mounts that are not stored yet, at once and then at growing intervals.
func (o *Objects) runMounts(ctx context.Context) error {
	for attempts := 1; ctx.Err() == nil; attempts++ {
		s, err := o.cluster.Until(ctx, func(s *fsm.State) bool { return slices.ContainsFunc(s.Leases, awaitsBackup) })
		if err != nil {
			return err
		}
		if o.cluster.IsLeader() {
			if err := o.storeMounts(ctx, s); err != nil {
				o.opt.Log.Debug("could not store the position of a mount", "error", err) // the status shows a lasting failure
			}
		}
		pause, cancel := context.WithTimeout(ctx, mountPause.After(attempts))
		_, err = o.cluster.Until(pause, func(now *fsm.State) bool {
			isNew := func(l fsm.Lease) bool { return awaitsBackup(l) && l.Mount.Pinned > s.Index }
			return slices.ContainsFunc(now.Leases, isNew) || !slices.ContainsFunc(now.Leases, awaitsBackup)
		})
		cancel()
		if err == nil {
			attempts = 0
		}
	}
	return context.Cause(ctx)
}

func awaitsBackup(l fsm.Lease) bool { return l.IsMount() && l.Mount.Backup != command.MountStored }

func (o *Objects) storeMounts(ctx context.Context, s *fsm.State) error {
	var errs []error
	for _, l := range s.Leases {
		if awaitsBackup(l) {
			errs = append(errs, o.storeMount(ctx, s, l))
		}
	}
	return errors.Join(errs...)
}

func (o *Objects) storeMount(ctx context.Context, s *fsm.State, l fsm.Lease) error {
	state, failure := backupOf(s, l.Position(), func(b *fsm.Branch, from pg.LSN) (pg.LSN, error) { return o.archivedFrom(ctx, s, b, from) })
	if state != command.LacksLease && l.Protected() { // a first backup waits for the archive too
		o.opt.Archive.Hurry()
	}
	if state == command.LacksLease {
		if failure = o.WriteRoot(ctx); failure == nil { // it also lists the layers that were relied on
			state = command.MountStored
		}
	}
	if state == l.Mount.Backup {
		return failure
	}
	_, err := o.cluster.Propose(ctx, &command.SetMountBackup{Lease: l.Number, Pinned: l.Mount.Pinned, Backup: state})
	return errors.Join(failure, err)
}

// backupOf returns what a recovery would lack to read a position, or LacksLease if a new root is all that it needs.
// archived returns the end of a lineage's contiguous WAL in the object store.
func backupOf(s *fsm.State, at command.Position, archived func(b *fsm.Branch, from pg.LSN) (pg.LSN, error)) (command.MountBackup, error) {
	line := s.Line(at.Branch)
	for i, b := range line {
		needed := at.LSN
		if i+1 < len(line) {
			needed = line[i+1].Fork
		}
		if named := s.Named.Number(b.Number); named != nil {
			if !ReachesFork(max(named.BackedUp(), b.Fork), needed) {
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
		if ReachesFork(from, needed) {
			continue
		}
		end, err := archived(b, from)
		if err != nil || !ReachesFork(end, needed) {
			return command.LacksHistory, err
		}
	}
	return command.LacksLease, nil
}

// archivedFrom returns the end of a lineage's contiguous WAL in the object store. It lists the archive unless the
// archiver of that lineage knows.
func (o *Objects) archivedFrom(ctx context.Context, s *fsm.State, b *fsm.Branch, from pg.LSN) (pg.LSN, error) {
	if st, ok := o.opt.Archive.StatusOf(b.Number); ok && st.End != 0 && st.Begin <= from {
		return st.End, nil
	}
	inv, err := archive.List(ctx, o.Store, systemOf(s, b.Number).ID)
	if err != nil {
		return 0, err
	}
	history, err := follow.HistoryOf(b)
	if err != nil {
		return 0, err
	}
	end := inv.End(history, from)
	for _, child := range s.Branches { // its first segment begins with a copy of the parent's WAL
		if child.Parent != b.Number || child.Fork <= end || child.Begin != 0 {
			continue
		}
		history, err := follow.HistoryOf(&child)
		if err != nil {
			return 0, err
		}
		end = min(inv.End(history, end), child.Fork)
	}
	return end, nil
}

// leaseRecord returns what a root says of a lease. Renewals and the progress of a mount do not change it.
func leaseRecord(l fsm.Lease) backup.Lease {
	m := l.Mount
	return backup.Lease{
		Number: l.Number, Branch: l.Branch, LSN: l.LSN, Seconds: l.Seconds, Holder: l.Holder, Owner: l.Owner, History: !l.Moment || m.History,
		Mount: backup.Mount{ID: m.ID, Role: m.Role, NextBranch: m.Next.Branch, NextLSN: m.Next.LSN},
	}
}
