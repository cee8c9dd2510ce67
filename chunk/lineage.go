package chunk

import (
	"fmt"
	"slices"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// A branch may have a parent: at and below the LSN where it forked off, its history is the parent's. Nothing is copied: a walk down an object's versions
// goes on in the parent, at the fork.

// forkPoint is where a branch comes from.
type forkPoint struct {
	parent uint32
	at     pg.LSN
	pinned bool // the child is unsharded, so the parent keeps its versions there as those of a pin
}

// lineage has the forkPoint of each branch that has a parent. It never changes: a change makes another one. nil: no branch has one.
type lineage map[uint32]forkPoint

// children lists where sharded branches forked off, newest first.
func (l lineage) children(parent uint32) (at []pg.LSN) {
	for _, f := range l {
		if f.parent == parent && !f.pinned {
			at = append(at, f.at)
		}
	}
	slices.Sort(at)
	slices.Reverse(at)
	return slices.Compact(at)
}

// relate makes the lineage anew from the branches' progress. Under s.mu, or before the store is shared. A branch that is to become known is told of by
// fresh: no reader may find it without its parent.
func (s *Store) relate(fresh uint32, of *Progress) {
	l := lineage{}
	s.branches.Range(func(k, v any) bool {
		if p := v.(*branchState).current(); p != nil && p.Fork != 0 {
			l[k.(uint32)] = forkPoint{p.Parent, p.Fork, p.Unsharded}
		}
		return true
	})
	if of != nil && of.Fork != 0 {
		l[fresh] = forkPoint{of.Parent, of.Fork, of.Unsharded}
	}
	s.lineage.Store(&l)
}

func (s *Store) lines() lineage { return *s.lineage.Load() }

// Fork makes a branch that is its parent up to an LSN, where a record ends, and goes on from there. It is durable when the call returns.
func (s *Store) Fork(parent, child uint32, at pg.LSN) error {
	fail := func(err error) error { return fmt.Errorf("fork of lineage %d at %s: %w", parent, at, err) }
	s.covering.Lock()
	defer s.covering.Unlock()
	pb, b := s.branch(parent), s.branch(child)
	s.mu.Lock()
	p := pb.current()
	err := checkFork(s, pb, b, at)
	if err == nil && (at < p.Start || p.Horizon != 0 && at < p.Horizon) {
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
		b.coverDirty[format.CoverKey{Shard: shardNumber(i)}] = true
	}
	for k, c := range pc.chunks { // those that are owned without their shards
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
	s.relate(child, &n)
	b.progress.Store(&n)
	b.dirty, pb.dirty = true, true
	b.wake(false)
	s.mu.Unlock()
	return s.flush(true)
}

// checkFork refuses a child that exists, and a parent that has not reached an LSN. Under Store.mu.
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

// forked is the first progress of a child.
func (p *Progress) forked(parent uint32, at pg.LSN) Progress {
	n := *p
	n.Parent, n.Fork, n.Readable, n.Resume = parent, at, at, at
	n.Horizon, n.Pins, n.Copied = 0, nil, 0
	if n.Consistent > at {
		n.Consistent = 0
	}
	if n.Unproven > at {
		n.Unproven, n.UnprovenReason = 0, ""
	}
	n.Unredone = n.Unredone.At(at)
	return n
}

// cutCoverage makes the shards and chunks incomplete that cannot be what a child stands on, because they do not answer
// where it forks off. Under Store.covering and Store.mu.
func (b *branchState) cutCoverage(fork pg.LSN, shards uint32) {
	n := b.cover.Load().clone(shards)
	cut := func(key format.CoverKey, c Coverage) Coverage {
		if c.Complete && !c.answers(fork) {
			c.Complete, b.coverDirty[key], b.dirty = false, true, true
		}
		return c
	}
	for i, c := range n.shards {
		n.shards[i] = cut(format.CoverKey{Shard: shardNumber(i)}, c)
	}
	for k, c := range n.chunks {
		n.chunks[k] = cut(format.CoverKey{One: true, Chunk: k}, c)
	}
	b.cover.Store(n)
}

// ancestor is a branch that a read may go on in.
type ancestor struct {
	b      *branchState
	at     pg.LSN
	cover  *cover
	pinned bool // see forkPoint
}

// ancestors are a branch's parent, that one's parent and so on.
func (s *Store) ancestors(l lineage, branch uint32) (up []ancestor) {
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
