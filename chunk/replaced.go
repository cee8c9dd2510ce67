package chunk

import (
	"encoding/binary"
	"math/bits"

	"everpage/chunk/format"
	"everpage/redo"
	"everpage/wal/pg"
)

// This file records which inherited pages the WAL of a forked lineage has replaced, by a full-page image or an
// initialization. From then on, no read of such a page continues in the parent.
//
// The stored versions cannot tell that. An image among them may have been materialized by this store alone, while
// another replica or the object store has a delta that still needs the parent's page. What the WAL replaces is the same
// in every copy. The record may lack pages, for example those that an older release ingested, which only retains more.

// metaReplaced has one object for each pageGroup. Its value is the tablespace, for which the key has no room, followed
// by a pageSet. Older releases ignore it.
const metaReplaced redo.MetaKind = 140

const (
	groupBlocks  = 256
	replacedBody = 4 + groupBlocks/8
	// maxCachedGroups limits a writer's cache to about 8 MB.
	maxCachedGroups = 1 << 16
)

// pageGroup is an aligned range of groupBlocks blocks of a fork.
type pageGroup struct {
	fork  pg.RelFork
	first uint32
}

func groupOf(fork pg.RelFork, block uint32) pageGroup {
	return pageGroup{fork, block - block%groupBlocks}
}

func (g pageGroup) prefix(branch uint32) format.Prefix {
	return format.MakePrefix(format.ClassMeta, branch, uint32(metaReplaced), g.fork.DB, g.fork.Rel, uint8(g.fork.Fork), g.first)
}

// pageSet is a set of the blocks of one pageGroup.
type pageSet [groupBlocks / 8]byte

func (s *pageSet) has(block uint32) bool { return s[block%groupBlocks/8]&(1<<(block%8)) != 0 }

func (s *pageSet) add(block uint32) { s[block%groupBlocks/8] |= 1 << (block % 8) }

func (s *pageSet) unite(other pageSet) {
	for i := range s {
		s[i] |= other[i]
	}
}

func (s *pageSet) intersect(other pageSet) {
	for i := range s {
		s[i] &= other[i]
	}
}

func (s *pageSet) count() (n int) {
	for _, b := range s {
		n += bits.OnesCount8(b)
	}
	return n
}

// from returns the group's blocks at or after a block of the fork.
func (g pageGroup) from(block uint32) (set pageSet) {
	for i := range uint32(groupBlocks) {
		if g.first+i >= block {
			set.add(i)
		}
	}
	return set
}

// cachedGroup is what a writer knows of a pageGroup.
type cachedGroup struct {
	inherited uint32 // size of the relation fork at the lineage's fork point
	replaced  pageSet
}

// noteReplaced records that the current record replaces a page. SLRU pages are left out, because PostgreSQL only
// initializes new ones.
func (w *Writer) noteReplaced(key pg.PageKey) error {
	progress := w.b.current()
	if progress == nil || progress.Fork == 0 || progress.Unsharded || key.Spc == 0 {
		return nil
	}
	group := groupOf(key.RelFork, key.Block)
	cached, err := w.cachedGroup(group, progress.Fork)
	if err != nil {
		return w.fail(err)
	}
	if key.Block >= cached.inherited || cached.replaced.has(key.Block) {
		return nil
	}
	cached.replaced.add(key.Block)
	p := group.prefix(w.b.num)
	body := w.stage(&p, metaSet, replacedBody)
	binary.LittleEndian.PutUint32(body, key.Spc)
	copy(body[4:], cached.replaced[:])
	return nil
}

func (w *Writer) cachedGroup(group pageGroup, fork pg.LSN) (*cachedGroup, error) {
	if cached := w.groups[group]; cached != nil {
		return cached, nil
	}
	if w.groups == nil || len(w.groups) >= maxCachedGroups {
		// The entries that are discarded must be found in the store.
		if err := w.gathered(); err != nil {
			return nil, err
		}
		w.groups = map[pageGroup]*cachedGroup{}
	}
	r, err := w.s.reader()
	if err != nil {
		return nil, err
	}
	defer r.release()
	size, err := r.sizeAt(w.b.num, group.fork, fork)
	if err != nil {
		return nil, err
	}
	cached := &cachedGroup{inherited: size.blocks}
	if group.first < size.blocks {
		r.ignoreAncestors()
		cached.replaced, err = r.replacedAt(w.b.num, group, w.lsn-1)
		if err != nil {
			return nil, err
		}
	}
	w.groups[group] = cached
	return cached, nil
}

// ignoreAncestors makes the reader see only each lineage's own metadata, until it is released.
func (r *reader) ignoreAncestors() { r.ancestry = nil }

// replacedAt returns the pages of a group that a lineage has replaced up to an LSN. The reader must ignore ancestors.
func (r *reader) replacedAt(branch uint32, group pageGroup, at pg.LSN) (pageSet, error) {
	p := group.prefix(branch)
	v, ok, err := r.newest(&p, at)
	if err != nil || !ok {
		return pageSet{}, err
	}
	stored, set, err := r.decodeReplaced(&p, v)
	if err != nil || stored != group {
		return pageSet{}, err
	}
	return set, nil
}

func (r *reader) decodeReplaced(p *format.Prefix, v version) (pageGroup, pageSet, error) {
	body := format.Body(v.value)
	if len(body) != replacedBody {
		return pageGroup{}, pageSet{}, r.corrupt(p, v.lsn, format.ErrShape)
	}
	key := p.PageKey()
	key.Spc = binary.LittleEndian.Uint32(body)
	return pageGroup{key.RelFork, key.Block}, pageSet(body[4:]), nil
}

// firstCut returns the lowest block that a lineage has cut off a fork up to an LSN, or pg.InvalidBlock. The reader must
// ignore ancestors.
func (r *reader) firstCut(branch uint32, fork pg.RelFork, at pg.LSN) (uint32, error) {
	shrinks, err := r.shrinks(branch, fork, at)
	if err != nil {
		return 0, err
	}
	first := uint32(pg.InvalidBlock)
	for _, e := range shrinks {
		if e.op == sizeCopy {
			return 0, nil
		}
		first = min(first, e.left)
	}
	return first, nil
}

// independentAt returns the pages of a group whose reads on a lineage, at or after an LSN, do not continue in its
// parent: those that it has replaced or cut off. The reader must ignore ancestors.
func (r *reader) independentAt(branch uint32, group pageGroup, at pg.LSN) (pageSet, error) {
	set, err := r.replacedAt(branch, group, at)
	if err != nil {
		return pageSet{}, err
	}
	cut, err := r.firstCut(branch, group.fork, at)
	if err != nil {
		return pageSet{}, err
	}
	set.unite(group.from(cut))
	return set, nil
}
