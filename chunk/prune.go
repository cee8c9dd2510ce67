package chunk

import (
	"slices"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file decides which page versions of an expired lineage are still needed. Such a lineage is read only at its
// pins, just before its database copies, and at the fork of a child for the pages that the child still inherits. The
// newest of these LSNs is a page's cutoff. Versions above it are pruned, in the page store and in base layers alike.
//
// For example, lineage 2 forks from 1, and 3 from 2; only 3 has not expired. A page of 1 is pruned if 2 replaced it
// before the fork of 3, or 3 did before its horizon. If 2 has a pin, the page must have been replaced before that pin.
//
// Two properties make this safe without any coordination between the copies of a shard:
//
//   - A cutoff follows from the WAL and from the cluster's state, and never rises. A store that knows less, or has an
//     older state, computes a higher one. So a child from any copy can be combined with a parent from any other.
//   - A pruned version is replaced by a marker of a few bytes. A store that has not yet learned of a horizon may still
//     ask for it, and gets an error. Without the marker it would take an older version, or zeros, for the page.

// Retained describes the reads of a sharded lineage that the cluster still allows.
type Retained struct {
	Branch  uint32
	Parent  uint32
	Fork    pg.LSN
	Horizon pg.LSN
	Pins    []pg.LSN // on either side of Horizon
	Expired bool     // only Pins are read, and no lineage will fork from it any more
}

// retainedTree is a lineage with its descendants. It is immutable once published.
type retainedTree struct {
	Retained
	children []*retainedTree
}

// SetRetained tells the store which reads remain, so that it can prune expired lineages. The list must have all sharded
// lineages of one cluster state, including those that the store lacks, with parents first. It is not persistent.
func (s *Store) SetRetained(lineages []Retained) {
	trees := map[uint32]*retainedTree{}
	for _, l := range lineages {
		tree := &retainedTree{Retained: l}
		if parent := trees[l.Parent]; parent != nil {
			parent.children = append(parent.children, tree)
		}
		trees[l.Branch] = tree
	}
	s.retained.Store(&trees)
}

// prunable returns an expired lineage that this store can prune, or nil.
func (s *Store) prunable(branch uint32) *retainedTree {
	trees := s.retained.Load()
	if trees == nil {
		return nil
	}
	tree := (*trees)[branch]
	if tree == nil || !tree.Expired || !tree.ingested(s) {
		return nil
	}
	return tree
}

// wholeReads returns the LSNs at which every page of the lineage may be read. The horizon stands for all later ones.
func (t *retainedTree) wholeReads() []pg.LSN {
	reads := slices.Clone(t.Pins)
	if !t.Expired {
		reads = append(reads, t.Horizon)
	}
	return reads
}

// lastRead returns the newest of wholeReads and the forks of the children, or 0.
func (t *retainedTree) lastRead() pg.LSN {
	var last pg.LSN
	for _, at := range t.wholeReads() {
		last = max(last, at)
	}
	for _, child := range t.children {
		last = max(last, child.Fork)
	}
	return last
}

// ingested reports whether the store knows all database copies that matter for the lineage.
func (t *retainedTree) ingested(s *Store) bool {
	p, _ := s.Progress(t.Branch)
	return p.Readable >= t.lastRead()
}

// readsOf returns wholeReads, and the LSNs at which a fork is read as the original of a database copy.
func (t *retainedTree) readsOf(r *reader, fork pg.RelFork) ([]pg.LSN, error) {
	copies, err := r.copies(t.Branch, fork.Spc, fork.DB)
	if err != nil {
		return nil, err
	}
	reads := t.wholeReads()
	last := t.lastRead()
	for _, at := range copies {
		if at <= last {
			reads = append(reads, at-1)
		}
	}
	return reads, nil
}

// released returns the pages of a group that neither the lineage nor a descendant reads in the lineage's parent.
func (t *retainedTree) released(r *reader, group pageGroup) (pageSet, error) {
	if !t.ingested(r.s) {
		return pageSet{}, nil
	}
	reads, err := t.readsOf(r, group.fork)
	if err != nil {
		return pageSet{}, err
	}
	released := group.from(0)
	if len(reads) > 0 {
		released, err = r.independentAt(t.Branch, group, slices.Min(reads))
		if err != nil {
			return pageSet{}, err
		}
	}
	for _, child := range t.children {
		byChild, err := child.released(r, group)
		if err != nil {
			return pageSet{}, err
		}
		beforeFork, err := r.independentAt(t.Branch, group, child.Fork)
		if err != nil {
			return pageSet{}, err
		}
		byChild.unite(beforeFork)
		released.intersect(byChild)
	}
	return released, nil
}

// noCutoff is the cutoff of a page that is not pruned.
const noCutoff = ^pg.LSN(0)

// pruner computes the cutoffs of an expired lineage's pages. It is fastest in key order. A nil pruner prunes nothing.
type pruner struct {
	s       *Store
	lineage *retainedTree
	group   pageGroup
	cutoffs []pg.LSN // of the pages of group; nil before the first page
}

func (s *Store) newPruner(branch uint32) *pruner {
	lineage := s.prunable(branch)
	if lineage == nil {
		return nil
	}
	return &pruner{s: s, lineage: lineage}
}

// cutoff returns the LSN above which no read needs the versions of an object.
func (x *pruner) cutoff(p *format.Prefix) (pg.LSN, error) {
	if x == nil || p.IsMetadata() {
		return noCutoff, nil
	}
	fork, block := forkOf(p.PageKey())
	if group := groupOf(fork, block); x.cutoffs == nil || group != x.group {
		cutoffs, err := x.cutoffsOf(group)
		if err != nil {
			return noCutoff, err
		}
		x.group = group
		x.cutoffs = cutoffs
	}
	return x.cutoffs[block%groupBlocks], nil
}

func (x *pruner) cutoffsOf(group pageGroup) ([]pg.LSN, error) {
	r, err := x.s.reader()
	if err != nil {
		return nil, err
	}
	defer r.release()
	r.ignoreAncestors()
	reads, err := x.lineage.readsOf(r, group.fork)
	if err != nil {
		return nil, err
	}
	lastRead := slices.Max(append(reads, 0))
	cutoffs := slices.Repeat([]pg.LSN{lastRead}, groupBlocks)
	for _, child := range x.lineage.children {
		released, err := child.released(r, group)
		if err != nil {
			return nil, err
		}
		for i := range uint32(groupBlocks) {
			if !released.has(i) {
				cutoffs[i] = max(cutoffs[i], child.Fork)
			}
		}
	}
	return cutoffs, nil
}

// forChild reports whether a cutoff is the fork of a child, and so falls when the child replaces the page.
func (x *pruner) forChild(cutoff pg.LSN) bool {
	return x != nil && slices.ContainsFunc(x.lineage.children, func(child *retainedTree) bool { return child.Fork == cutoff })
}

// prunedReason is the content of a marker. Its kind is KindDamaged, which every release refuses to read.
const prunedReason = "expired"

// prunedMarker returns the sealed value that replaces a pruned version. It reuses buf.
func prunedMarker(buf []byte, p *format.Prefix, lsn pg.LSN) []byte {
	value := append(buf[:0], make([]byte, format.ValueOver+len(prunedReason))...)
	value[0] = uint8(KindDamaged)
	copy(value[format.ValueHead:], prunedReason)
	var key [format.KeyLen]byte
	format.Seal(p.AppendKey(key[:0], lsn), value)
	return value
}

func isPruned(sealed []byte) bool {
	return VersionKind(sealed[0]) == KindDamaged && string(format.Body(sealed)) == prunedReason
}
