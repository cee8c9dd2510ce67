package follow

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"

	"everpage/cluster"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/wal"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// This file deletes the spooled WAL of expired lineages. Trimming cannot: it keeps the last segment of a spool, and
// an expired lineage may have no open spool at all.

// keptFrom returns the LSN from which this node keeps the WAL of a lineage and its ancestors, for standbys, for peers
// that lag, and for a repair.
func (e env) keptFrom(branch uint32) pg.LSN {
	durable, _ := e.store.Durable(branch)
	from := durable.Resume
	if reread, held := durable.RereadFrom(); held {
		from = min(from, reread)
	}
	return from - min(from, pg.LSN(e.opt.spoolKeep()))
}

// spoolExpired reports whether this node has no more use for any WAL of a lineage.
func (e env) spoolExpired(s *cluster.State, branch uint32) bool {
	if !s.Horizon(branch).Expired {
		return false
	}
	fork, isAncestor := s.MainLeft(branch)
	return !isAncestor || fork <= e.keptFrom(s.Main)
}

// sweep deletes expired segments until ctx ends.
func (k *tailKeeper) sweep(ctx context.Context) {
	const task = "deleting the WAL of expired lineages"
	defer k.opt.Duties.Forget(duty.Maintain, task)
	for {
		k.opt.Duties.Report(duty.Maintain, task, k.deleteExpired(ctx))
		if retry.Sleep(ctx, retry.UntilTick(tailEvery)) != nil {
			return
		}
	}
}

func (k *tailKeeper) deleteExpired(ctx context.Context) error {
	paths, err := k.expiredSegments(k.cluster.State())
	if err != nil || len(paths) == 0 {
		return err
	}
	// An outdated state may lack the lineage of a timeline.
	if err := k.cluster.ReadBarrier(ctx); err != nil {
		return err
	}
	paths, err = k.expiredSegments(k.cluster.State())
	if err != nil {
		return err
	}
	for _, path := range paths {
		if err := os.Remove(path); err != nil {
			return err
		}
	}
	return nil
}

// expiredSegments lists the segment files of main's history whose lineages have all expired, or are forgotten.
func (k *tailKeeper) expiredSegments(s *cluster.State) ([]string, error) {
	main := s.Branch(0)
	if main == nil || main.Parent == 0 || s.Horizon(main.Number).Applied <= main.Fork {
		return nil, nil
	}
	system := s.SystemOf(main.Number)
	dir := SpoolDir(k.opt.Spool, system.Place)
	size := wal.SegmentSize(system.WALSegmentSize)
	segments, _, err := wal.ListDir(dir, size)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var paths []string
	for _, g := range segments {
		needed := slices.ContainsFunc(s.Branches, func(b fsm.Branch) bool {
			if b.Timeline != g.Timeline || s.SystemOf(b.Number).Place != system.Place {
				return false
			}
			open, _ := k.spools.get(b.Number)
			return open != nil || !k.spoolExpired(s, b.Number)
		})
		if !needed && g.Timeline < main.Timeline {
			paths = append(paths, filepath.Join(dir, g.Name(size)))
		}
	}
	return paths, nil
}
