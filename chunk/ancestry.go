package chunk

import (
	"fmt"
	"slices"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file forks lineages and tracks their ancestry. At and below its fork point, a lineage's history is that of its
// parent. Nothing is copied: reads continue in the parent. A complete shard or chunk always has the versions that its
// sharded children need. Fork holds Store.covering and takes Store.mu; the ancestry is read without a lock.

// forkPoint is the parent of a lineage and the LSN of the fork.
type forkPoint struct {
	parent uint32
	at     pg.LSN
	pinned bool // the child is unsharded, so only a pin retains the parent's versions
}

// ancestry maps each lineage that has a parent to its fork point. It is immutable once published.
type ancestry map[uint32]forkPoint

// children returns the fork points of a lineage's sharded children, newest first.
func (l ancestry) children(parent uint32) (at []pg.LSN) {
	for _, f := range l {
		if f.parent == parent && !f.pinned {
			at = append(at, f.at)
		}
	}
	slices.Sort(at)
	slices.Reverse(at)
	return slices.Compact(at)
}

// rebuildAncestry derives the ancestry from the progress of all lineages. A new lineage is passed as fresh and of
// before its progress is published, so that no reader sees it without its parent. s.mu must be held, except during
// Open.
func (s *Store) rebuildAncestry(fresh uint32, of *Progress) {
	l := ancestry{}
	s.branches.Range(func(k, v any) bool {
		if p := v.(*branchState).current(); p != nil && p.Fork != 0 {
			l[k.(uint32)] = forkPoint{p.Parent, p.Fork, p.Unsharded}
		}
		return true
	})
	if of != nil && of.Fork != 0 {
		l[fresh] = forkPoint{of.Parent, of.Fork, of.Unsharded}
	}
	s.forkPoints.Store(&l)
}

func (s *Store) ancestry() ancestry { return *s.forkPoints.Load() }

// Fork durably creates the lineage child, which shares the history of parent up to at, the end of a record. The child
// owns the same shards and chunks as the parent. Those of the parent that cannot serve at become incomplete.
//
// It fails if the child exists, and with ErrNotYet or ErrBelowHorizon if at is outside the parent's history.
func (s *Store) Fork(parent, child uint32, at pg.LSN) error {
	fail := func(err error) error { return fmt.Errorf("fork of lineage %d at %s: %w", parent, at, err) }
	s.covering.Lock()
	defer s.covering.Unlock()
	pb, b := s.branch(parent), s.branch(child)
	s.mu.Lock()
	p := pb.current()
	err := checkFork(s, pb, b, at)
	if err == nil && (at < p.Start || (p.Horizon != 0 && at < p.Horizon)) {
		err = ErrBelowHorizon
	}
	if err != nil {
		s.mu.Unlock()
		return fail(err)
	}
	n := p.forked(parent, at)
	pc := pb.cover.Load()
	cc := pc.clone(s.opt.Shards)
	clear(cc.chunks)
	for i := range cc.shards {
		if c := &cc.shards[i]; c.Owned {
			*c = Coverage{Owned: true, Complete: true}
		}
		b.coverDirty[format.CoverKey{Shard: placement.Shard(i)}] = true
	}
	for k, c := range pc.chunks { // individually owned chunks
		if c.Owned && !pc.shard(placement.ShardOf(k, s.opt.Shards)).Owned {
			cc.chunks[k] = Coverage{Owned: true, Complete: true}
			b.coverDirty[format.CoverKey{One: true, Chunk: k}] = true
		}
	}
	cc.rest = Coverage{}
	b.coverDirty[format.CoverKey{Rest: true}] = true
	pb.cutCoverage(at, s.opt.Shards)
	b.cover.Store(cc)
	b.high = at
	s.rebuildAncestry(child, &n)
	b.progress.Store(&n)
	b.dirty, pb.dirty = true, true
	b.wake(false)
	s.mu.Unlock()
	return s.flush(true)
}

// checkFork verifies that the child is unused and that the parent has reached at. s.mu must be held.
func checkFork(s *Store, parent, child *branchState, at pg.LSN) error {
	switch p := parent.current(); {
	case s.closing:
		return ErrClosed
	case p == nil:
		return ErrNoBranch
	case child.current() != nil:
		return fmt.Errorf("lineage %d already exists", child.num)
	case child.writing || child.dropped || parent == child:
		return fmt.Errorf("lineage %d is %w", child.num, ErrBusy)
	case at > p.Readable:
		return fmt.Errorf("%w: it is readable only up to %s", ErrNotYet, p.Readable)
	}
	return nil
}

// forked returns the initial progress of a child.
func (p *Progress) forked(parent uint32, at pg.LSN) Progress {
	n := *p
	n.Parent, n.Fork, n.Readable, n.Resume = parent, at, at, at
	n.Horizon, n.Pins, n.Copied = 0, nil, 0
	n.Forgotten = 0
	if n.Consistent > at {
		n.Consistent = 0
	}
	if n.Unproven > at {
		n.Unproven, n.UnprovenReason = 0, ""
	}
	n.Unredone = n.Unredone.At(at)
	return n
}

// cutCoverage marks the shards and chunks that cannot serve a fork point as incomplete. Store.covering and Store.mu
// must be held.
func (b *branchState) cutCoverage(fork pg.LSN, shards uint32) {
	n := b.cover.Load().clone(shards)
	cut := func(key format.CoverKey, c Coverage) Coverage {
		if c.Complete && !c.answers(fork) {
			c.Complete, b.coverDirty[key], b.dirty = false, true, true
		}
		return c
	}
	for i, c := range n.shards {
		n.shards[i] = cut(format.CoverKey{Shard: placement.Shard(i)}, c)
	}
	for k, c := range n.chunks {
		n.chunks[k] = cut(format.CoverKey{One: true, Chunk: k}, c)
	}
	b.cover.Store(n)
}

// ancestor is a lineage in which a read may continue, at or below at.
type ancestor struct {
	b      *branchState
	at     pg.LSN
	cover  *cover
	pinned bool // see forkPoint
}

// ancestors returns a lineage's ancestors, starting with its parent.
func (s *Store) ancestors(l ancestry, branch uint32) (up []ancestor) {
	for f, ok := l[branch]; ok; f, ok = l[f.parent] {
		b := s.branch(f.parent)
		at := f.at
		if n := len(up); n > 0 {
			at = min(at, up[n-1].at)
		}
		up = append(up, ancestor{b, at, b.cover.Load(), f.pinned})
	}
	return up
}
