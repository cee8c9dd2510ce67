package chunk

import (
	"slices"

	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file lets reads skip the ancestors that have no version of a relation. Each take-over adds an ancestor, and most of
// them have changed few relations. All state belongs to one reader, whose tables never change, and needs no lock.

const (
	// fewAncestors are not worth skipping.
	fewAncestors = 2
	// maxGaps bounds the memory of a reader.
	maxGaps = 8192
)

// gaps are key ranges that are known to be empty in a reader's tables, in key order.
type gaps []gap

// gap is the range [from, next). next is an object in the tables, or the end of all keys.
type gap struct{ from, next format.Prefix }

// inTables reports whether the tables may have an object in [lo, hi). It may move the reader's iterator.
func (r *reader) inTables(lo, hi *format.Prefix) bool {
	known := r.asOf.gaps
	i, _ := slices.BinarySearchFunc(known, lo, func(g gap, p *format.Prefix) int { return g.next.Compare(p) })
	if i < len(known) && known[i].from.Compare(lo) <= 0 {
		return known[i].next.Compare(hi) < 0
	}
	found := gap{from: *lo, next: format.MakePrefix(format.ClassEnd, 0, 0, 0, 0, 0, 0)}
	r.scan.last = format.Prefix{}
	if r.it.SeekGE(lo[:]) {
		var ok bool
		if found.next, _, ok = format.SplitKey(r.it.Key()); !ok {
			return true
		}
	}
	switch {
	case r.it.Error() != nil: // it may concern another relation, so the walk decides
		return true
	case i < len(known) && known[i].next == found.next:
		known[i] = found
	case len(known) < maxGaps:
		r.asOf.gaps = slices.Insert(known, i, found)
	}
	return found.next.Compare(hi) < 0
}

// inMemory reports whether the memtables may have a version of a lineage.
func (r *reader) inMemory(branch uint32) bool {
	return slices.ContainsFunc(r.st.mems, func(mem *flushable) bool { return mem.hasLineage(branch) })
}

// chosenAncestors is the last result of relevantLineages. It lasts until the reader is released.
type chosenAncestors struct {
	chunk       placement.Chunk
	among       int // ancestors; 0: there is no result
	up          []ancestor
	inOwnTables bool
}

// relevantLineages tells where a walk that starts in a lineage may find versions of a page's chunk: whether in that lineage's
// tables, and in which of its ancestors. An ancestor can be omitted only if this node has all its versions: see enterParent.
func (r *reader) relevantLineages(line uint32, up []ancestor, key pg.PageKey) (inOwnTables bool, _ []ancestor) {
	if !r.asOf.on || len(up) <= fewAncestors {
		return true, up
	}
	chosen := &r.asOf.chosen
	chunk := placement.ChunkOf(key, r.s.opt.SegmentBlocks)
	if chosen.among == len(up) && chosen.chunk == chunk {
		return chosen.inOwnTables, chosen.up
	}
	shard := r.s.shard(key)
	inTables := func(branch uint32) bool {
		lo := format.PagePrefix(branch, shard, key)
		lo.SetBlock(0)
		hi := lo
		hi.SetBlock(pg.InvalidBlock)
		return r.inTables(&lo, &hi)
	}
	*chosen = chosenAncestors{chunk: chunk, among: len(up), up: chosen.up[:0], inOwnTables: inTables(line)}
	for _, a := range up {
		have := a.cover.chunk(chunk, shard)
		if !have.Owned || !have.Complete || a.pinned || r.inMemory(a.b.num) || inTables(a.b.num) {
			chosen.up = append(chosen.up, a)
		}
	}
	return chosen.inOwnTables, chosen.up
}
