package chunk

import (
	"context"
	"slices"
	"sync"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file estimates when an expired lineage is worth pruning again, from metadata alone. No read depends on it.

// Release summarizes what the readers of an expired lineage have given up. The difference between two of them tells how
// much has become garbage in between.
type Release struct {
	// Readers changes when a descendant or a pin ends that may have held any page. It is 0 unless the lineage can be
	// pruned.
	Readers int
	// Pages counts, by shard, the inherited pages that descendants have replaced or cut off. A page may be counted for
	// several of them.
	Pages []int64
}

// PagesSince returns how many pages of all shards were released since an earlier Release.
func (r Release) PagesSince(earlier Release) (n int64) {
	for _, pages := range r.Pages {
		n += pages
	}
	for _, pages := range earlier.Pages {
		n -= pages
	}
	return n
}

// Prunable reports whether a lineage has expired, and this store has adopted its horizon.
func (s *Store) Prunable(branch uint32) bool {
	tree := s.prunable(branch)
	return tree != nil && s.horizon(branch) >= tree.Horizon
}

// Released returns the Release of a lineage, which is zero unless the lineage is Prunable.
func (s *Store) Released(ctx context.Context, branch uint32) (Release, error) {
	tree := s.prunable(branch)
	if tree == nil || !s.Prunable(branch) {
		return Release{}, nil
	}
	release := Release{Readers: 1 + len(tree.children), Pages: make([]int64, s.opt.Shards)}
	for _, pin := range tree.Pins {
		holdsFork := slices.ContainsFunc(tree.children, func(child *retainedTree) bool { return child.Fork <= pin })
		if holdsFork || pin >= tree.Horizon {
			release.Readers++
		}
	}
	descendants := slices.Clone(tree.children)
	for i := 0; i < len(descendants); i++ {
		d := descendants[i]
		if !d.ingested(s) {
			return Release{}, nil
		}
		at := d.lastRead()
		if reads := d.wholeReads(); len(reads) > 0 {
			// Nothing that is replaced after this read is released.
			at = slices.Min(reads)
			release.Readers++
		} else {
			descendants = append(descendants, d.children...)
		}
		pages, err := s.independent.count(ctx, s, d.Retained, at)
		if err != nil {
			return Release{}, err
		}
		for shard, n := range pages {
			release.Pages[shard] += n
		}
	}
	return release, nil
}

// independentCounts caches the last result of countIndependent for each lineage, which all its ancestors ask for. mu is
// held while pages are counted.
type independentCounts struct {
	mu        sync.Mutex
	byLineage map[uint32]independentCount
}

type independentCount struct {
	at    pg.LSN
	pages []int64
}

func (c *independentCounts) count(ctx context.Context, s *Store, l Retained, at pg.LSN) ([]int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if known := c.byLineage[l.Branch]; known.at == at {
		return known.pages, nil
	}
	pages, err := countIndependent(ctx, s, l, at)
	if err != nil {
		return nil, err
	}
	if c.byLineage == nil {
		c.byLineage = map[uint32]independentCount{}
	}
	c.byLineage[l.Branch] = independentCount{at, pages}
	return pages, nil
}

// countIndependent counts by shard the inherited relation pages that a lineage has replaced or cut off up to an LSN.
func countIndependent(ctx context.Context, s *Store, l Retained, at pg.LSN) ([]int64, error) {
	own, err := s.reader()
	if err != nil {
		return nil, err
	}
	defer own.release()
	own.ignoreAncestors()
	pages := make([]int64, s.opt.Shards)
	lo := metaPrefix(l.Branch, metaReplaced, [2]uint32{})
	hi := metaPrefix(l.Branch, metaReplaced+1, [2]uint32{})
	err = own.each(lo, hi, at, func(p *format.Prefix, v version) error {
		group, set, err := own.decodeReplaced(p, v)
		if err != nil {
			return err
		}
		shard := s.shard(pg.PageKey{RelFork: group.fork, Block: group.first})
		if s.opt.SegmentBlocks%groupBlocks == 0 { // the group lies within one chunk
			pages[shard] += int64(set.count())
			return ctx.Err()
		}
		for i := range uint32(groupBlocks) {
			if set.has(i) {
				pages[s.shard(pg.PageKey{RelFork: group.fork, Block: group.first + i})]++
			}
		}
		return ctx.Err()
	})
	if err != nil {
		return nil, err
	}
	return pages, countCut(ctx, own, l, at, pages)
}

// countCut adds to pages what a lineage has cut off its inherited relations. own must ignore ancestors.
func countCut(ctx context.Context, own *reader, l Retained, at pg.LSN, pages []int64) error {
	var shrunk []pg.RelFork
	lo, hi := branchRange(format.ClassSize, l.Branch)
	err := own.eachSize(lo, hi, at, func(fork pg.RelFork, e sizeEntry) error {
		if fork.Spc != 0 && e.lastShrink() > l.Fork {
			shrunk = append(shrunk, fork)
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	inherited, err := own.s.reader()
	if err != nil {
		return err
	}
	defer inherited.release()
	segment := int64(own.s.opt.SegmentBlocks)
	for _, fork := range shrunk {
		size, err := inherited.sizeAt(l.Branch, fork, l.Fork)
		if err != nil {
			return err
		}
		cut, err := own.firstCut(l.Branch, fork, at)
		if err != nil {
			return err
		}
		for block := int64(cut); block < int64(size.blocks); {
			end := min((block/segment+1)*segment, int64(size.blocks))
			pages[own.s.shard(pg.PageKey{RelFork: fork, Block: uint32(block)})] += end - block
			block = end
		}
	}
	return nil
}
