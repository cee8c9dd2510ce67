package chunk

import (
	"slices"

	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file lets reads skip the ancestors that have no version of a page. Each take-over adds an ancestor, and most of
// them have changed few pages. All state belongs to one reader, whose tables never change, and needs no lock.

const (
	// fewAncestors are not worth skipping.
	fewAncestors = 2
	// denseBlocks are presumed to be in an ancestor that has the first of them, so that a scan seldom asks in vain.
	denseBlocks = 16
	// maxGaps bounds the memory of a reader.
	maxGaps = 8192
)

// gaps are key ranges that are known to be empty in a reader's tables, in key order.
type gaps []gap

// gap is the range [from, next). next is an object in the tables, or the end of all keys.
type gap struct{ from, next format.Prefix }

// nextInTables returns the first block, from that of a page on, of which the tables may have a version in a lineage and the
// page's shard, or pg.InvalidBlock. It may move the reader's iterator.
func (r *reader) nextInTables(branch uint32, shard placement.Shard, key pg.PageKey) pg.BlockNumber {
	from := format.PagePrefix(branch, shard, key)
	end := from
	end.SetBlock(pg.InvalidBlock)
	next, ok := r.gapFrom(&from)
	switch {
	case !ok: // an error may concern another relation, so the walk decides
		return key.Block
	case next.Compare(&end) >= 0:
		return pg.InvalidBlock
	}
	return next.PageKey().Block
}

// gapFrom returns the first object in the tables at or after a prefix.
func (r *reader) gapFrom(from *format.Prefix) (next format.Prefix, ok bool) {
	known := r.asOf.gaps
	i, _ := slices.BinarySearchFunc(known, from, func(g gap, p *format.Prefix) int { return g.next.Compare(p) })
	if i < len(known) && known[i].from.Compare(from) <= 0 {
		return known[i].next, true
	}
	found := gap{from: *from, next: format.MakePrefix(format.ClassEnd, 0, 0, 0, 0, 0, 0)}
	r.scan.last = format.Prefix{}
	if r.it.SeekGE(from[:]) {
		if found.next, _, ok = format.SplitKey(r.it.Key()); !ok {
			return next, false
		}
	}
	switch {
	case r.it.Error() != nil:
		return next, false
	case i < len(known) && known[i].next == found.next:
		known[i] = found
	case len(known) < maxGaps && found.next != found.from:
		r.asOf.gaps = slices.Insert(known, i, found)
	}
	return found.next, true
}

// inMemory reports whether the memtables may have a version of a lineage.
func (r *reader) inMemory(branch uint32) bool {
	return slices.ContainsFunc(r.st.mems, func(mem *flushable) bool { return mem.hasLineage(branch) })
}

// skips has the last results for one chunk. They last until the reader is released.
type skips struct {
	chunk placement.Chunk
	runs  []skipRun // by the number of ancestors that are left; empty: there are no results
	// ownLine is a lineage in which walks have started, or 0, and inOwnTables tells whether its tables have the relation.
	ownLine     uint32
	inOwnTables bool
}

// skipRun says that so many ancestors in a row have no version of the blocks in [from, to).
type skipRun struct {
	from, to  pg.BlockNumber
	ancestors int
}

// skipsOf returns nil if a walk is not to skip anything.
func (w *versionWalk) skipsOf() *skips {
	r := w.r
	if !r.asOf.on || len(w.view.up) <= fewAncestors || w.view.distrust != 0 {
		return nil
	}
	known := &r.asOf.skips
	if chunk := placement.ChunkOf(w.key, r.s.opt.SegmentBlocks); chunk != known.chunk || len(known.runs) != len(w.view.up)+1 {
		*known = skips{chunk: chunk, runs: append(known.runs[:0], make([]skipRun, len(w.view.up)+1)...)}
	}
	return known
}

// inOwnTables reports whether the tables may have a version of the page in the lineage in which the walk starts.
func (w *versionWalk) inOwnTables() bool {
	known := w.skipsOf()
	if known == nil {
		return true
	}
	if known.ownLine != w.line {
		first := w.key
		first.Block = 0
		known.ownLine = w.line
		known.inOwnTables = w.r.nextInTables(w.line, w.r.s.shard(w.key), first) != pg.InvalidBlock
	}
	return known.inOwnTables
}

// skipAncestors passes the next ancestors in which the walk would find no version. It never passes the last one.
func (w *versionWalk) skipAncestors() {
	known := w.skipsOf()
	if known == nil || len(w.up) < 2 {
		return
	}
	run := &known.runs[len(w.up)]
	if w.key.Block < run.from || w.key.Block >= run.to {
		*run = w.findRun(known.chunk)
	}
	w.up = w.up[run.ancestors:]
}

// findRun can pass an ancestor only if this node has all its versions: see enterParent.
func (w *versionWalk) findRun(chunk placement.Chunk) skipRun {
	shard := w.r.s.shard(w.key)
	run := skipRun{from: w.key.Block, to: pg.InvalidBlock}
	for _, a := range w.up[:len(w.up)-1] {
		if have := a.cover.chunk(chunk, shard); !have.Owned || !have.Complete || a.pinned || w.r.inMemory(a.b.num) {
			break
		}
		next := w.r.nextInTables(a.b.num, shard, w.key)
		if next == w.key.Block {
			run.to = min(run.to, next+min(denseBlocks, pg.InvalidBlock-next))
			break
		}
		run.to = min(run.to, next)
		run.ancestors++
	}
	return run
}
