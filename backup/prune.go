package backup

import (
	"context"

	"everpage/chunk"
	"everpage/cluster/placement"
)

// An expired lineage gets no new layers, but its base layers turn into garbage as its descendants replace the pages.
// This file tells the policy how much. The page store decides what a merge keeps.

// pruner is the part of a History that prunes expired lineages.
type pruner interface {
	Prunable(branch uint32) bool
	Released(ctx context.Context, branch uint32) (chunk.Release, error)
	LastPass(branch uint32) chunk.Pass
}

// Release is the part of a chunk.Release that concerns one shard.
type Release struct {
	Readers int
	Pages   int64 `json:",omitempty"`
}

// PruneStats describes the base layer of an expired lineage.
type PruneStats struct {
	Released Release // when the layer was written
	// The pages that children inherited then, and their bytes.
	InheritedPages, Inherited int64 `json:",omitempty"`
}

// garbage estimates the bytes that were released since the base layer was written.
func (p PruneStats) garbage(now Release) int64 {
	pages := min(now.Pages-p.Released.Pages, p.InheritedPages)
	if pages <= 0 {
		return 0
	}
	return int64(float64(p.Inherited) * float64(pages) / float64(p.InheritedPages))
}

// released returns the Release of a shard, or zero if it cannot be pruned. It asks once for each lineage and round.
func (u *Uploader) released(ctx context.Context, key shardKey) Release {
	release, asked := u.releases[key.branch]
	if !asked {
		// After an error the release is zero. The page store's own collection reports the same error.
		release.shards, _ = u.opt.History.Released(ctx, key.branch)
		release.metadata = collectedFor(u.opt.History, key.branch)
		u.releases[key.branch] = release
	}
	switch {
	case release.shards.Readers == 0:
		return Release{}
	case key.shard == placement.Metadata:
		return Release{Readers: release.metadata}
	}
	return Release{Readers: release.shards.Readers, Pages: release.shards.Pages[key.shard]}
}

// lineageRelease is what a round knows of an expired lineage.
type lineageRelease struct {
	shards   chunk.Release
	metadata int // see collectedFor
}

// collectedFor returns the Readers for which the page store has collected a lineage, or 0. Metadata is exported as the
// page store has it, so an earlier export would free nothing.
func collectedFor(history pruner, branch uint32) int {
	if pass := history.LastPass(branch); pass.Finished {
		return pass.Released.Readers
	}
	return 0
}
