package recovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"everpage/backup"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/objectstore"
	"everpage/wal/pg"
)

// This file recovers the lineages of a source as far as their objects survive, and records what is lost.

var errNoLineage = errors.New("the object store has no intact backup of any lineage")

// lose logs a loss, and adds it to the record.
func (n *source) lose(l objectstore.Loss) {
	n.Log.Error("the recovery is incomplete: " + l.Text)
	n.losses = append(n.losses, l)
}

// recoverHistory recovers the metadata and the spools. Pages are fetched later, in the background or on demand.
func (n *source) recoverHistory(ctx context.Context, stored *backup.Root) ([]backup.BranchRecord, error) {
	if err := n.findReach(ctx, stored); err != nil {
		return nil, err
	}
	root, resume, err := n.recoverMetadata(ctx, n.reach.Root)
	if err != nil {
		return nil, err
	}
	if n.attempt.Earlier == nil { // otherwise main must stay the lineage for which that root was chosen
		if err := n.addArchivedTimelines(ctx, root); err != nil {
			return nil, err
		}
	}
	lines, main, err := recoverLines(root, resume)
	if err != nil {
		return nil, err
	}
	ends := map[uint32]pg.LSN{} // of the lineages that can be recovered
	for _, l := range lines {
		_, whole := resume[l.Branch]
		if !whole && !backup.ReachesFork(ends[l.Parent], l.Fork) {
			continue
		}
		end, err := n.recoverWAL(ctx, root, l, resume[l.Branch].Resume, l.Branch == main)
		if err != nil && (l.Branch == main || isStoreError(err)) {
			return nil, err
		}
		if err != nil {
			n.lose(objectstore.Loss{Branch: l.Branch, Text: fmt.Sprintf("could not recover the WAL of lineage %d: %v", l.Branch, err)})
		}
		ends[l.Branch] = max(end, resume[l.Branch].Readable, l.Fork)
		if root.Horizons[l.Branch] > ends[l.Branch] {
			root.Horizons[l.Branch] = ends[l.Branch]
		}
	}
	for _, l := range slices.Backward(lines) { // main falls back to its last ancestor that is left
		if l.Branch == main && ends[main] == 0 {
			main = l.Parent
		}
	}
	lines = slices.DeleteFunc(lines, func(l backup.BranchRecord) bool { return ends[l.Branch] == 0 })
	n.compareEnds(stored, root, main, ends)
	if err := n.recoverState(ctx, root, lines, main, ends); err != nil {
		return nil, err
	}
	n.Log.Info("recovered from the object store", "branch", main, "layers_up_to", resume[main].Resume, "wal_up_to", ends[main], "written", root.Written)
	return lines, nil
}

// recoverMetadata creates the lineages whose metadata survives. It returns a root that avoids damaged objects, and where
// ingest resumes on each of these lineages.
func (n *source) recoverMetadata(ctx context.Context, stored *backup.Root) (*backup.Root, map[uint32]chunk.Progress, error) {
	archived := n.archiveOf(stored.SystemOf(stored.Main).ID)
	n.salvage = backup.Salvage{Store: n.Objects, Dir: n.Dir, Log: n.Log, HasWAL: func(from, to pg.LSN) bool {
		return archived.Inventory.End(stored.History, from) >= to
	}}
	n.salvage.Contents = n.contents
	n.salvage.TrustPages = n.attempt.Check != CheckRecent
	n.salvage.Superseded = n.attempt.Earlier != nil
	root, resume, err := n.importMetadata(ctx, stored)
	if err != nil && !errors.Is(err, errNoLineage) && ctx.Err() == nil {
		n.Log.Warn("could not import the metadata; checking its layers", "error", err)
		for _, branch := range slices.Backward(n.Store.Branches()) {
			if err := n.Store.DropBranch(branch); err != nil {
				return nil, nil, err
			}
		}
		n.salvage.ReadMetadata = true
		root, resume, err = n.importMetadata(ctx, stored)
	}
	if err != nil {
		return nil, nil, err
	}
	if cause := n.salvage.CorruptRoot; cause != nil {
		n.lose(objectstore.Loss{Text: fmt.Sprintf("changes to kept points, branches and settings after %s are lost: %v", root.Written.Format(time.RFC3339), cause)})
	}
	return root, resume, n.Store.Flush()
}

func (n *source) importMetadata(ctx context.Context, stored *backup.Root) (*backup.Root, map[uint32]chunk.Progress, error) {
	root, err := n.salvage.Run(ctx, stored)
	if err != nil {
		return nil, nil, err
	}
	n.nextBranch = max(n.nextBranch, n.salvage.NextBranch)
	resume, err := backup.RestoreMetadata(ctx, backup.WithSalvaged(n.Objects, n.Dir), n.Store, root)
	if errors.Is(err, backup.ErrNoRoot) && len(n.salvage.Causes) > 0 {
		err = fmt.Errorf("%w: %w", errNoLineage, errors.Join(slices.Collect(maps.Values(n.salvage.Causes))...))
	}
	return root, resume, err
}

// compareEnds records the lineages that end earlier than the stored root says, or that are left out.
func (n *source) compareEnds(stored, root *backup.Root, main uint32, ends map[uint32]pg.LSN) {
	for _, l := range root.Lines {
		want, got := metadataEnd(stored, l.Branch), ends[l.Branch]
		reach := n.reach.Lineages[l.Branch]
		cause := cmp.Or(n.salvage.Causes[l.Branch], reach.Damage, reach.Limit, backup.ErrParentBehind)
		switch {
		case l.Deleted, n.stoppedAtGoal(l.Branch):
		case got == 0 && want == 0 && ends[l.Parent] != 0: // following the primary would create it again
			n.lose(objectstore.Loss{Branch: l.Parent, Until: l.Fork, Text: fmt.Sprintf("timeline %d is left out: %v", l.Timeline, cause)})
		case got == 0 && want != 0:
			loss := objectstore.Loss{Text: fmt.Sprintf("lineage %d, which reached %s, is left out: %v", l.Branch, want, cause)}
			if l.Branch == root.Main {
				loss.Branch = main
			}
			n.lose(loss)
		case got == 0 && l.Branch == root.Main && n.temporary:
			n.lose(objectstore.Loss{Branch: main, Text: fmt.Sprintf("main is lineage %d, which has no complete backup", l.Branch)})
		case got < want:
			n.lose(objectstore.Loss{Branch: l.Branch, Until: want, Text: fmt.Sprintf("lineage %d ends at %s instead of %s: %v", l.Branch, got, want, cause)})
		}
	}
	for _, p := range root.Points {
		if end := ends[p.Branch]; end != 0 && !backup.ReachesFork(end, p.LSN) {
			n.Log.Warn("the archived WAL ends before a kept point; it is readable only if the primary supplies the rest", "name", p.Name, "lsn", p.LSN)
		}
	}
}

// metadataEnd returns the end of a lineage's metadata in a root, or 0.
func metadataEnd(root *backup.Root, branch uint32) pg.LSN {
	for _, b := range root.Branches {
		for _, m := range b.Manifests {
			if b.Branch == branch && m.Shard == placement.Metadata {
				return m.LSN
			}
		}
	}
	return 0
}

// saveDamage leaves the losses and the damaged objects for the running node, which reports and repairs them.
func (n *source) saveDamage() error {
	damaged := n.salvage.Damaged
	if n.contents != nil {
		damaged = slices.Concat(damaged, n.contents.Damaged)
	}
	for _, download := range n.archives {
		for _, object := range download.Corrupt {
			damaged = append(damaged, object.Name)
		}
	}
	if err := objectstore.SaveSuspects(n.Dir, damaged); err != nil {
		return err
	}
	if err := objectstore.SaveStranded(n.Dir, n.stranded); err != nil {
		return err
	}
	return objectstore.SaveLosses(n.Dir, n.losses)
}
