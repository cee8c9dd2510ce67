package chunk

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// This file handles unsharded lineages. Each store that has one has all of its own versions, and it moves between
// stores as one layer. It reads its parent at a pin, like any client, so the parent's garbage collection, trimming and
// layers ignore it. Its coverage never changes, so creating it takes only Store.mu.

// ForkUnsharded creates a child lineage whose own pages are all stored locally, whichever shards the store owns. It
// becomes durable with the next flush. parent must itself store the LSN at, rather than inherit it. The caller must
// keep at among the parent's pins, or reads of the child fail with ErrBelowHorizon once the horizon passes it.
func ForkUnsharded(s *Store, parent, child uint32, at pg.LSN) error {
	pb, b := s.branch(parent), s.branch(child)
	s.mu.Lock()
	defer s.mu.Unlock()
	p := pb.current()
	err := checkFork(s, pb, b, at)
	switch {
	case err != nil:
	case p.Consistent == 0 || at < p.Consistent || at <= p.Fork:
		err = ErrNotConsistent
	case !p.Retains(at):
		err = ErrBelowHorizon
	}
	if err != nil {
		return fmt.Errorf("fork of lineage %d at %s: %w", parent, at, err)
	}
	n := p.forked(parent, at)
	n.Unsharded, n.Tracker = true, nil
	b.high, b.dirty = at, true
	s.rebuildAncestry(child, &n)
	b.progress.Store(&n)
	b.wake(false)
	return nil
}

// Unsharded returns the unsharded lineages of a store in ascending order.
func Unsharded(s *Store) []uint32 { return listBranches(s, true) }

// forksRetained reports whether the ancestors of an unsharded lineage still retain its fork points.
func forksRetained(s *Store, p *Progress) bool {
	for p.Unsharded {
		parent := s.branch(p.Parent).current()
		if parent == nil || !parent.Retains(p.Fork) {
			return false
		}
		p = parent
	}
	return true
}

// ExportUnsharded flushes the store, and writes a layer with the retained versions of an unsharded lineage after an
// LSN. Any store that has the lineage up to that LSN can import it. It fails with ErrNotYet if there is nothing newer.
func ExportUnsharded(ctx context.Context, s *Store, branch uint32, after pg.LSN, w io.Writer) (Layer, error) {
	l := Layer{Branch: branch, Metadata: true, Unsharded: true, Delta: true, Lo: after, Shards: s.opt.Shards, SegmentBlocks: s.opt.SegmentBlocks}
	x, err := s.export(ctx, branch, 0, after)
	if err != nil {
		return l, fmt.Errorf("export of %s: %w", l.what(), err)
	}
	defer x.close()
	p, now := x.progress, s.branch(branch).current() // load the horizon after opening the iterators
	switch l.Hi = x.hi; {
	case now == nil || !p.Unsharded:
		err = ErrNoBranch
	case l.Hi <= after || l.Hi < now.Horizon:
		err = fmt.Errorf("%w: the last durable LSN is %s", ErrNotYet, l.Hi)
	}
	if err != nil {
		return l, fmt.Errorf("export of %s: %w", l.what(), err)
	}
	p.Horizon, p.Pins = now.Horizon, now.Pins
	l.Progress = &p
	x.begin(w, &l)
	for class := uint8(format.ClassPage); class < format.ClassProgress; class++ {
		x.walk(branchRange(class, branch))
	}
	return l, x.end()
}

// ImportUnsharded durably extends an unsharded lineage with a layer that ExportUnsharded wrote. It fails with ErrBusy
// if the lineage has a writer. Reads may run concurrently. Like a crashed writer, a failed import may leave valid
// versions beyond the readable LSN.
func ImportUnsharded(ctx context.Context, s *Store, branch uint32, r io.Reader) error {
	in := bufio.NewReaderSize(r, 64<<10)
	l, err := readLayer(in)
	if err != nil {
		return err
	}
	im := &Import{s: s, b: s.branch(branch), l: l}
	if err := beginUnsharded(im); err != nil {
		return fmt.Errorf("import of lineage %d: %w", branch, err)
	}
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		im.b.writing = false
	}()
	if l.Hi <= im.after {
		return nil
	}
	if err := s.flush(true); err != nil { // the highest LSN must be durable before the versions are
		return err
	}
	if err := im.tables(ctx, l, in); err != nil {
		return fmt.Errorf("import of lineage %d: %w", branch, err)
	}
	finishUnsharded(im)
	return s.flush(true)
}

// beginUnsharded checks that a layer continues a lineage, and excludes writers.
func beginUnsharded(im *Import) error {
	s, b, l := im.s, im.b, &im.l
	s.mu.Lock()
	defer s.mu.Unlock()
	switch p := b.current(); {
	case s.closing:
		return ErrClosed
	case p == nil || !p.Unsharded:
		return ErrNoBranch
	case b.writing || b.dropped:
		return ErrBusy
	case !l.Unsharded || !l.Metadata || !l.Delta || l.Branch != b.num || l.Progress == nil || l.Progress.Parent != p.Parent || l.Progress.Fork != p.Fork:
		return fmt.Errorf("the layer belongs to %s", l.what())
	case l.Shards != s.opt.Shards || l.SegmentBlocks != s.opt.SegmentBlocks:
		return errors.New("the layer is for another number of shards or another chunk size")
	case l.Lo > p.Readable:
		return fmt.Errorf("a layer that starts at %s cannot follow %s", l.Lo, p.Readable)
	default:
		im.after = p.Readable
	}
	b.writing, b.dirty, b.high = true, true, max(b.high, l.Hi)
	return nil
}

// finishUnsharded makes the imported versions readable. A pin stays if the side that supplied its versions retained it.
func finishUnsharded(im *Import) {
	s, b, theirs := im.s, im.b, im.l.Progress
	s.mu.Lock()
	defer s.mu.Unlock()
	ours, n := b.current(), *theirs
	n.Horizon = max(ours.Horizon, theirs.Horizon)
	n.Pins = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(slices.Concat(ours.Pins, theirs.Pins)))), func(at pg.LSN) bool {
		return at >= n.Horizon || at <= im.after && !ours.Retains(at) || at > im.after && !theirs.Retains(at)
	})
	b.progress.Store(&n)
	b.dirty, b.minute = true, nil
	b.wake(false)
}
