package follow

import (
	"context"
	"fmt"
	"maps"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/wal"
)

// RepairArchive uploads missing and corrupt archived WAL again from this node's spools, and adds the outcome to r.
func (f *Follower) RepairArchive(ctx context.Context, suspects []string, prove archive.Prover, r *backup.Repairs) error {
	f.Archiver.mu.Lock()
	archivers := maps.Clone(f.Archiver.by)
	f.Archiver.mu.Unlock()
	for branch, a := range archivers {
		b := f.cluster.State().Branch(branch)
		spool, _ := f.spools.get(branch)
		if b == nil || spool == nil || f.cluster.State().Horizon(branch).Expired {
			continue
		}
		needed := max(f.Archiver.recoveryStart(branch), b.Fork, b.Begin)
		if needed == 0 { // its base backup has not been uploaded yet
			continue
		}
		result, err := a.RepairWith(ctx, spool, needed, suspects, prove)
		for _, gap := range result.Uploaded {
			r.Done = append(r.Done, fmt.Sprintf("the WAL of %s was uploaded again", gap))
		}
		for _, gap := range result.Lost {
			r.Left = append(r.Left, fmt.Errorf("WAL is missing or corrupt, and this node no longer has it: %s", gap))
		}
		r.Damaged = append(r.Damaged, result.Damaged...)
		if err != nil {
			return err
		}
	}
	return f.repairLeftovers(ctx, suspects, r)
}

// repairLeftovers repairs the suspects that belong to timelines without an archiver.
func (f *Follower) repairLeftovers(ctx context.Context, suspects []string, r *backup.Repairs) error {
	s := f.cluster.State()
	archives := map[archive.ID]*archive.Leftovers{}
	for _, b := range s.Branches {
		history, err := HistoryOf(&b)
		if err != nil {
			return err
		}
		system := s.SystemOf(b.Number)
		id := archive.ID{SystemID: system.SystemIdentifier, SegmentSize: wal.SegmentSize(system.WALSegmentSize), Place: system.Place}
		l := archives[id]
		if l == nil {
			l = &archive.Leftovers{Store: f.opt.Objects, ID: id}
			archives[id] = l
		}
		if s.Horizon(b.Number).Expired {
			l.Expired = append(l.Expired, history)
		} else {
			l.Retained = append(l.Retained, history)
		}
	}
	for _, l := range archives {
		for _, name := range suspects {
			done, err := l.Repair(ctx, name)
			if err != nil {
				return err
			}
			if done != "" {
				r.Done = append(r.Done, done)
			}
		}
	}
	return nil
}
