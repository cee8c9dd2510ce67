package chunk

import (
	"cmp"

	"everpage/chunk/format"
	"everpage/chunk/internal/windows"
	"everpage/wal/pg"
)

// This file speeds up page reads at one LSN. All state belongs to one reader and needs no lock.

// asOf caches iterators and fork sizes for reads at a readable LSN. Clones and restores read many pages at the same
// LSN, so it stays with the pooled reader. It sees the same tables as the reader's iterator and is closed with it.
type asOf struct {
	on      bool // readAsOf was called for the current read
	windows windows.Set
	reach   pg.LSN // where the chains of the current read are expected to end
	ends    [8]chainEnds
	sizes   [8]forkSize
	gaps    gaps
	skips   skips
}

// forkSize is the size of a fork at a readable LSN, which never changes.
type forkSize struct {
	branch uint64 // branchState.id
	fork   pg.RelFork
	at     pg.LSN // 0: the slot is empty
	size   sizeEntry
}

// chainEnds has the LSNs at which the last chains of a fork have ended. The pages of one fork tend to have similar histories.
type chainEnds struct {
	fork pg.RelFork
	lsns [2]pg.LSN
}

func (a *asOf) endsOf(fork pg.RelFork) *chainEnds {
	return &a.ends[(fork.Rel+uint32(fork.Fork))%uint32(len(a.ends))]
}

// noteEnd records the lowest LSN that a chain has needed from the tables.
func (a *asOf) noteEnd(fork pg.RelFork, lsn pg.LSN) {
	e := a.endsOf(fork)
	if e.fork != fork {
		e.fork, e.lsns[0] = fork, lsn
	}
	e.lsns[0], e.lsns[1] = lsn, e.lsns[0]
}

// readAsOf prepares the reader for reading pages of a fork at a readable LSN, until its release.
func (r *reader) readAsOf(fork pg.RelFork, at pg.LSN) {
	r.asOf.on = true
	r.asOf.reach = at
	if e := r.asOf.endsOf(fork); e.fork == fork {
		r.asOf.reach = min(e.lsns[0], e.lsns[1])
	}
	r.asOf.skips.runs = r.asOf.skips.runs[:0]
	r.asOf.windows.Place(at, cmp.Or(r.s.opt.testWindow, windows.Width))
}

// position chooses the cursor's iterator, and moves it to the first pair that may have a version at or below an LSN.
func (r *reader) position(at pg.LSN) error {
	c, last := &r.cur, &r.scan.last
	c.it, c.start = r.it, 0
	if a := &r.asOf; a.on && !c.prefix.IsMetadata() && a.windows.Covers(at) {
		w, err := a.windows.Enter(r.it, at, a.reach, &c.prefix, r.scan.end)
		if err != nil {
			return err
		}
		c.it, c.start, last = w.Iterator, w.Start, &w.Last
	}
	return r.pair(r.find(c.it, last, &c.prefix, c.prefix.AppendKey(r.key[:0], format.BucketEnd(at))))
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
