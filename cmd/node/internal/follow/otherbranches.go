package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/retry"
)

// copyOtherBranches copies the metadata of the branches that following does not bring to a new node: those of other
// histories, those that main left behind, and all of them while no primary is attached. A node takes no shard until it
// has every branch. It returns when none is missing, or ctx ends.
func copyOtherBranches(ctx context.Context, f *Follower) {
	const task = "copying old lineages from other nodes"
	defer f.opt.Duties.Forget(duty.Maintain, task)
	for {
		var failed error
		s, missing := f.cluster.State(), false
		for _, b := range s.Branches { // a parent comes before its children
			if _, here := f.store.Progress(b.Number); here || !b.Imported {
				continue
			}
			missing = true
			// Following forks the branches of main and replays their WAL. A node that serves shards waits for that even while no
			// primary is attached, because it may have their only copy.
			ofMain := slices.ContainsFunc(s.Line(s.Main), func(x *fsm.Branch) bool { return x.Number == b.Number })
			replayed := ofMain && (s.Follow.Conninfo != "" || b.Parent != 0 && fsm.Serves(s.Map, f.cluster.ID()))
			if replayed || b.Parent != 0 && f.applied(b.Parent) < b.Fork {
				continue
			}
			if err := copyFromFurthest(ctx, f, b.Number); err != nil {
				failed = fmt.Errorf("lineage %d: %w", b.Number, err)
			}
		}
		f.opt.Duties.Report(duty.Maintain, task, failed)
		if !missing || retry.Sleep(ctx, tailEvery) != nil {
			return
		}
	}
}

// copyFromFurthest copies a branch's metadata from the node that has most of it: no more WAL may come to even them out.
func copyFromFurthest(ctx context.Context, f *Follower, branch uint32) error {
	var address string
	var furthest uint64
	for id, progress := range f.peers.Progress(ctx, f.cluster) {
		for _, b := range progress.Branches {
			if b.Branch == branch && b.Readable > furthest {
				address, furthest = f.cluster.PageAddress(id), b.Readable
			}
		}
	}
	if address == "" {
		return errors.New("no node that responds has it")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, err := f.peers.Metadata(ctx, address, branch)
	if err != nil {
		return err
	}
	p, err := f.store.ImportMetadata(ctx, branch, r)
	if err != nil {
		return fmt.Errorf("node %s: %w", address, err)
	}
	f.log.Info("copied the lineage's metadata; its pages are copied next", "branch", branch, "of", address, "readable", p.Readable)
	return nil
}
