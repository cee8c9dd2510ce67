package chunk

import (
	"github.com/cockroachdb/pebble/v2"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file speeds up repeated page reads at one LSN. All state belongs to one reader and needs no lock.

// asOf caches an iterator and fork sizes for reads at a readable LSN. Clones and restores read many pages at the same
// LSN, so it stays with the pooled reader. It sees the same tables as the reader's iterator and is closed with it.
//
// A seek reads a block of every table that has the page. Tables are written in WAL order, so for a past LSN many of
// them hold only newer versions. This iterator skips those.
type asOf struct {
	on    bool   // readAsOf was called for the current read
	asked pg.LSN // the ceiling that would have suited the last read

	it      iterator      // clone of reader.it that sees all page versions up to ceiling
	ceiling pg.LSN        // at or above the LSN that is read
	lo, hi  format.Prefix // the iterator's bounds; zero if it has none

	sizes [8]forkSize
}

// forkSize is the size of a fork at a readable LSN, which never changes.
type forkSize struct {
	branch uint64 // branchState.id
	fork   pg.RelFork
	at     pg.LSN // 0: the slot is empty
	size   sizeEntry
}

// readAsOf prepares the reader for reading pages at a readable LSN, until its release.
func (r *reader) readAsOf(at pg.LSN) error {
	a, ceiling := &r.asOf, format.UnitEnd(at)
	// A new iterator opens its tables again, which a single read at some LSN would not repay.
	repeated := r.scan.on || ceiling == a.asked
	a.asked = ceiling
	if repeated && (a.it == nil || a.ceiling != ceiling) {
		a.close()
		it, err := r.it.(*pebble.Iterator).Clone(pebble.CloneOptions{IterOptions: format.PagesUpTo(at)})
		if err != nil {
			return err
		}
		a.it, a.ceiling = it, ceiling
	}
	a.on = true
	return nil
}

// iteratorFor chooses the iterator for an object's versions at or below an LSN.
func (r *reader) iteratorFor(p *format.Prefix, at pg.LSN) iterator {
	a := &r.asOf
	if !a.on || a.it == nil || p.IsMetadata() || at > a.ceiling {
		return r.it
	}
	// Without an upper bound, a seek goes on past all that the filter skips, and reads a block of unrelated pages. If
	// that block were corrupt, this page would be blamed.
	if p.Compare(&a.lo) < 0 || p.Compare(&a.hi) >= 0 {
		last := *p
		last.SetBlock(max(r.scan.end, p.PageKey().Block+1) - 1)
		a.lo, a.hi, r.scan.last = *p, last.Next(), format.Prefix{}
		a.it.SetBounds(a.lo[:], a.hi[:])
	}
	return a.it
}

// reset ends a read, and reports whether the reader can be reused.
func (a *asOf) reset() bool {
	a.on = false
	if a.it == nil {
		return true
	}
	if a.it.Error() != nil {
		return false
	}
	if a.hi != (format.Prefix{}) {
		a.lo, a.hi = format.Prefix{}, format.Prefix{}
		a.it.SetBounds(nil, nil)
	}
	return true
}

func (a *asOf) close() {
	if a.it != nil {
		a.it.Close()
	}
	a.it, a.lo, a.hi = nil, format.Prefix{}, format.Prefix{}
}

// cachedSize is sizeAt with a cache, since looking up a size costs as much as seeking a page.
func (r *reader) cachedSize(b *branchState, fork pg.RelFork, at pg.LSN) (sizeEntry, error) {
	if !r.asOf.on {
		return r.sizeAt(b.num, fork, at)
	}
	c := &r.asOf.sizes[(fork.Rel+uint32(fork.Fork))%uint32(len(r.asOf.sizes))]
	if c.at != at || c.fork != fork || c.branch != b.id {
		size, err := r.sizeAt(b.num, fork, at)
		if err != nil {
			return size, err
		}
		*c = forkSize{b.id, fork, at, size}
	}
	return c.size, nil
}
