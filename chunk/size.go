package chunk

import (
	"context"
	"fmt"

	"everpage/chunk/format"

	"everpage/wal/pg"
)

// This file reads fork sizes, which are versioned like pages; see sizeEntry for the invariants. Reads hold a reader,
// and read-lock branchState.mu for the size cache.

// sizeAt returns the newest size entry of a fork at or below lsn, or the zero entry.
func (r *reader) sizeAt(branch uint32, fork pg.RelFork, lsn pg.LSN) (e sizeEntry, err error) {
	p := format.SizePrefix(branch, fork)
	v, ok, err := r.newest(&p, lsn)
	if err != nil || !ok {
		return e, err
	}
	if e, err = getSize(v.lsn, v.value); err != nil {
		return e, r.corrupt(&p, v.lsn, err)
	}
	return e, nil
}

// eachSize is like each for a range of sizes.
func (r *reader) eachSize(lo, hi format.Prefix, at pg.LSN, fn func(fork pg.RelFork, e sizeEntry) error) error {
	return r.each(lo, hi, at, func(p *format.Prefix, v version) error {
		e, err := getSize(v.lsn, v.value)
		if err != nil {
			return r.corrupt(p, v.lsn, err)
		}
		return fn(p.PageKey().RelFork, e)
	})
}

// floor returns the newest shrink at or before e that cut off the block. If ok is false, there is none and all versions
// of the block count. A copy cuts off all blocks; those that the original had continue there, just before the copy.
// Below the horizon the list may lack entries, but newer ones then cut off the same blocks.
func (r *reader) floor(branch uint32, fork pg.RelFork, e sizeEntry, block uint32) (f sizeEntry, ok bool, err error) {
	for at := e.lastShrink(); at != 0; at = e.link {
		if e.lsn != at {
			if e, err = r.sizeAt(branch, fork, at); err != nil {
				return f, false, err
			}
		}
		if e.lsn < at && r.s.collected(branch, at) {
			if e.lsn == 0 {
				return f, false, nil
			}
			if !e.shrinks() {
				if e.link >= e.lsn {
					p := format.SizePrefix(branch, fork)
					return f, false, r.corrupt(&p, e.lsn, format.ErrShape)
				}
				continue
			}
			at = e.lsn
		}
		if e.lsn != at || !e.shrinks() || e.link >= at {
			p := format.SizePrefix(branch, fork)
			return f, false, r.corrupt(&p, at, fmt.Errorf("the truncation list is corrupt: unexpected entry at %s", e.lsn))
		}
		if e.left <= block || e.op == sizeCopy {
			return e, true, nil
		}
	}
	return f, false, nil
}

// collected reports whether garbage collection may have deleted entries at an LSN.
func (s *Store) collected(branch uint32, at pg.LSN) bool {
	p := s.progressAt(s.branch(branch).current(), at)
	return p != nil && at <= p.Horizon
}

// currentSize returns the fork's latest size from the writer's cache, if it was already in effect at lsn.
func (b *branchState) currentSize(fork pg.RelFork, lsn pg.LSN) (e sizeEntry, ok bool) {
	b.mu.RLock()
	e, ok = b.sizes[fork]
	b.mu.RUnlock()
	return e, ok && e.lsn <= lsn
}

// Size returns the number of blocks of a fork at an LSN. ok is false if the fork does not exist then. It returns a
// *DamagedError if the size is unknown; see Writer.LoseSize.
func (s *Store) Size(branch uint32, fork pg.RelFork, at pg.LSN) (blocks uint32, ok bool, err error) {
	b, _, err := s.open(branch, at)
	if err != nil {
		return 0, false, err
	}
	e, ok := b.currentSize(fork, at)
	if !ok {
		r, err := s.readerAt(b, at)
		if err != nil {
			return 0, false, err
		}
		defer r.release()
		if e, err = r.sizeAt(branch, fork, at); err != nil {
			return 0, false, err
		}
	}
	if e.inexact {
		return 0, false, &DamagedError{Branch: branch, Key: pg.PageKey{RelFork: fork}, LSN: e.lastShrink(), Reason: lostReason}
	}
	return e.blocks, e.exists, nil
}

const lostReason = "a record that can't be redone changed the size of the relation"

// Relations calls fn for each relation fork that exists at an LSN, in key order, starting at from.
func (s *Store) Relations(ctx context.Context, branch uint32, at pg.LSN, from pg.RelFork, fn func(fork pg.RelFork, blocks uint32) error) error {
	if from.Spc == 0 {
		from = pg.RelFork{Spc: 1}
	}
	return s.forks(ctx, branch, at, format.SizePrefix(branch, from), format.MakePrefix(format.ClassSize, branch+1, 0, 0, 0, 0, 0), fn)
}

// SLRUSegments calls fn for each segment of an SLRU that exists at an LSN, in order, with its number of pages. Use Page
// with pg.SLRUPage to read them. Pages within that size that were never written are zero.
func (s *Store) SLRUSegments(branch uint32, slru pg.SLRU, at pg.LSN, fn func(segment, pages uint32) error) error {
	lo, hi := slruRange(branch, slru)
	return s.forks(context.Background(), branch, at, lo, hi, func(fork pg.RelFork, blocks uint32) error { return fn(fork.Rel, blocks) })
}

func slruRange(branch uint32, slru pg.SLRU) (lo, hi format.Prefix) {
	return format.MakePrefix(format.ClassSize, branch, 0, uint32(slru), 0, 0, 0), format.MakePrefix(format.ClassSize, branch, 0, uint32(slru)+1, 0, 0, 0)
}

func (s *Store) forks(ctx context.Context, branch uint32, at pg.LSN, lo, hi format.Prefix, fn func(fork pg.RelFork, blocks uint32) error) error {
	b, _, err := s.open(branch, at)
	if err != nil {
		return err
	}
	r, err := s.readerAt(b, at)
	if err != nil {
		return err
	}
	defer r.release()
	dropped, err := r.droppedSpaces(branch, at)
	if err != nil {
		return err
	}
	return r.eachSize(lo, hi, at, func(fork pg.RelFork, e sizeEntry) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		if !e.exists || e.lsn < dropped[fork.Spc] {
			return nil
		}
		return fn(fork, e.blocks)
	})
}

// ForkState is the state of a fork according to its newest size entry.
type ForkState struct {
	Fork   pg.RelFork // for an SLRU segment: tablespace 0, database = the SLRU, relation = the segment
	LSN    pg.LSN
	Exists bool
	Blocks uint32
	Shrunk pg.LSN // the latest truncation, drop or copy; 0: none
}

// Forks calls fn for each fork and SLRU segment that has a size entry at an LSN, including dropped ones, in key order.
func (s *Store) Forks(ctx context.Context, branch uint32, at pg.LSN, fn func(f ForkState) error) error {
	b, _, err := s.open(branch, at)
	if err != nil {
		return err
	}
	r, err := s.readerAt(b, at)
	if err != nil {
		return err
	}
	defer r.release()
	lo := format.MakePrefix(format.ClassSize, branch, 0, 0, 0, 0, 0)
	hi := format.MakePrefix(format.ClassSize, branch+1, 0, 0, 0, 0, 0)
	return r.eachSize(lo, hi, at, func(fork pg.RelFork, e sizeEntry) error {
		if err := ctx.Err(); err != nil {
			return err
		}
		return fn(ForkState{fork, e.lsn, e.exists, e.blocks, e.lastShrink()})
	})
}

// SizeVersion is one entry of a fork's size history.
type SizeVersion struct {
	LSN    pg.LSN
	Op     string // grow, create, truncate, drop, copy, lost
	Exists bool
	Blocks uint32
	Left   uint32            // for truncate, drop and lost: the first block that is cut off; for copy: the size
	Source pg.RelFileLocator // for copy: the original, as of just before LSN
}

// Cuts reports whether the entry cut off all older versions of a block.
func (v *SizeVersion) Cuts(block uint32) bool {
	switch v.Op {
	case sizeOps[sizeTruncate], sizeOps[sizeDrop], sizeOps[sizeLost]:
		return v.Left <= block
	}
	return v.Op == sizeOps[sizeCopy]
}

var sizeOps = [...]string{sizeGrow: "grow", sizeCreate: "create", sizeTruncate: "truncate", sizeDrop: "drop", sizeCopy: "copy", sizeAbsent: "absent", sizeLost: "lost"}

// Sizes calls fn for each retained version of a fork's size up to Progress.Readable, newest first.
func (s *Store) Sizes(ctx context.Context, branch uint32, fork pg.RelFork, fn func(v SizeVersion) error) error {
	r, at, err := s.latestReader(branch)
	if err != nil {
		return err
	}
	defer r.release()
	p := format.SizePrefix(branch, fork)
	r.seek(&p, at)
	for {
		v, ok, err := r.next()
		if err != nil || !ok {
			return err
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		e, err := getSize(v.lsn, v.value)
		if err != nil {
			return r.corrupt(&p, v.lsn, err)
		}
		if e.op == sizeAbsent {
			continue
		}
		if err := fn(SizeVersion{LSN: e.lsn, Op: sizeOps[e.op], Exists: e.exists, Blocks: e.blocks, Left: e.left, Source: e.source}); err != nil {
			return err
		}
	}
}
