package chunk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"slices"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file merges layers. The result replaces its inputs, so they are verified as they are read. A merge holds no
// lock, and acquires a reader only for brief metadata lookups.

// MergeInputError reports that an input of MergeLayers could not be read.
type MergeInputError struct {
	Index int // of the layer
	Err   error
}

func (e *MergeInputError) Error() string { return e.Err.Error() }
func (e *MergeInputError) Unwrap() error { return e.Err }

// MergeSpec has options for the base layer that MergeLayers writes.
type MergeSpec struct {
	From  pg.LSN   // where the layer starts, if that is above the horizon
	Forks []pg.LSN // fork points of child lineages, including those that the store does not have yet

	// These options are for a layer that fills a store and does not replace its inputs.
	Chunk       *placement.Chunk // only this chunk
	WithoutPins bool
}

// MergeLayers writes one layer that replaces consecutive layers of a shard, given oldest first. Delta layers become a
// delta layer with all their versions. If the first is a base layer, the result is a base layer that starts at the
// lineage's horizon, or at the end of the layers if that is earlier. The delta after an image layer may start below
// that.
//
// The store contributes only the lineage's metadata, so it need not have any of the shard's pages. Versions are copied
// without redo. Memory is bounded by one table of the output and a few blocks of each input. An unreadable input
// results in a *MergeInputError. The inputs must not be used concurrently.
func (s *Store) MergeLayers(ctx context.Context, layers []*LayerFile, spec MergeSpec, w io.Writer) (Layer, error) {
	l, err := s.planMerge(layers, spec)
	if err != nil {
		return l, fmt.Errorf("merge of %s: %w", l.what(), err)
	}
	m := merger{layerWriter: layerWriter{s: s}}
	if !l.Delta {
		// A reader holds memtables and tables, so none is kept for the duration of the merge.
		m.filter = newBaseFilter(&l, s.newPruner(l.Branch), func(branch uint32, fork pg.RelFork, at pg.LSN) ([]sizeEntry, error) {
			r, err := s.reader()
			if err != nil {
				return nil, err
			}
			defer r.release()
			return r.shrinks(branch, fork, at)
		})
	}
	for i, f := range slices.Backward(layers) {
		in := &mergeInput{index: i, file: f}
		if i > 0 {
			in.above = layers[i-1].Hi
		}
		if spec.Chunk != nil {
			lo, hi := s.chunkRange(l.Branch, *spec.Chunk)
			in.lo, in.hi = lo[:], hi[:]
		}
		var stop func()
		in.resume, stop = iter.Pull(func(yield func(struct{}) bool) { in.read(ctx, yield) })
		defer stop()
		m.inputs = append(m.inputs, in)
	}
	m.begin(w, &l)
	if err := m.run(ctx); err != nil {
		m.endTable(tagPart) // releases the table's writer
		return l, fmt.Errorf("merge of %s: %w", l.what(), err)
	}
	err = m.end()
	return l, err
}

// planMerge checks that the layers join, and describes the result.
func (s *Store) planMerge(layers []*LayerFile, spec MergeSpec) (l Layer, err error) {
	if len(layers) == 0 {
		return l, errors.New("no layers were given")
	}
	first := layers[0]
	l = Layer{Branch: first.Branch, Shard: first.Shard, Shards: s.opt.Shards, SegmentBlocks: s.opt.SegmentBlocks, Delta: first.Delta, Lo: first.Lo, Chunk: spec.Chunk}
	image := !first.Delta && first.Lo == first.Hi
	for i, f := range layers {
		switch {
		case f.Metadata || f.Chunk != nil || f.Branch != l.Branch || f.Shard != l.Shard:
			return l, fmt.Errorf("layer %d belongs to %s", i, f.what())
		case f.Shards != l.Shards || f.SegmentBlocks != l.SegmentBlocks:
			return l, fmt.Errorf("layer %d is for %d shards and chunks of %d blocks, but this page store has %d and %d", i, f.Shards, f.SegmentBlocks, l.Shards, l.SegmentBlocks)
		case i > 0 && (!f.Delta || f.Lo != l.Hi && !(i == 1 && image && f.Lo < l.Hi && l.Hi < f.Hi)):
			return l, fmt.Errorf("a layer that starts at %s cannot follow one that ends at %s", f.Lo, l.Hi)
		}
		l.Hi = f.Hi
	}
	if l.Delta {
		return l, nil
	}
	progress := s.branch(l.Branch).current()
	if progress == nil {
		return l, ErrNoBranch
	}
	l.Lo = max(l.Lo, min(max(progress.Horizon, spec.From), l.Hi))
	if progress.Readable < l.Lo { // the store may not know all copies of databases that the base layer serves
		return l, fmt.Errorf("%w: the layers start at %s, but the latest readable LSN is %s", ErrNotYet, l.Lo, progress.Readable)
	}
	r, err := s.reader()
	if err != nil {
		return l, err
	}
	defer r.release()
	// Of the moments below the old base layer, the new one can serve only those that the old one does.
	forks := slices.DeleteFunc(slices.Concat(spec.Forks, r.ancestry.children(l.Branch)), func(at pg.LSN) bool {
		return at < first.Lo && !slices.Contains(first.Pins, at)
	})
	slices.Sort(forks)
	have := Coverage{Owned: true, Complete: true, From: first.Lo, pins: pinSetOf(first.Leased)}
	if spec.WithoutPins {
		have.From, have.pins = l.Lo, ""
	}
	err = r.planBase(&l, have, progress, slices.Compact(forks))
	return l, err
}

// merger writes one layer from other layers.
type merger struct {
	layerWriter
	inputs []*mergeInput // newest first; exhausted ones are removed
	filter *baseFilter
}

// run copies the versions page by page. The inputs do not overlap, so a page's versions are in order if each input is
// drained in turn.
func (m *merger) run(ctx context.Context) error {
	for _, in := range m.inputs {
		if err := in.advance(); err != nil {
			return err
		}
	}
	for m.err == nil {
		if m.inputs = slices.DeleteFunc(m.inputs, func(in *mergeInput) bool { return !in.valid }); len(m.inputs) == 0 {
			return nil
		}
		page := slices.MinFunc(m.inputs, func(a, b *mergeInput) int { return a.page.Compare(&b.page) }).page
		if err := errors.Join(ctx.Err(), m.filter.start(&page)); err != nil {
			return err
		}
		for _, in := range m.inputs {
			for in.valid && in.page == page {
				if v := m.filter.prune(&page, in.version); m.filter.keeps(v) {
					if err := m.add(&page, v); err != nil {
						return err
					}
				}
				if err := in.advance(); err != nil {
					return err
				}
			}
		}
	}
	return m.err
}

// mergeInput is a position in a layer that is read from start to end.
type mergeInput struct {
	index  int
	file   *LayerFile
	lo, hi []byte                  // key bounds; nil for all pages
	above  pg.LSN                  // skip versions up to this LSN, which the previous layer has
	resume func() (struct{}, bool) // advances read to the next version

	valid   bool
	page    format.Prefix
	version version // its value is valid until advance
	err     error
}

func (in *mergeInput) advance() error {
	if _, in.valid = in.resume(); in.err != nil {
		return &MergeInputError{in.index, fmt.Errorf("the layer from %s to %s: %w", in.file.Lo, in.file.Hi, in.err)}
	}
	return nil
}

var errMergeStopped = errors.New("the merge has stopped")

// read yields at each version. The input is deleted after the merge, so everything about it is verified: checksums,
// order, bounds and the number of versions.
func (in *mergeInput) read(ctx context.Context, yield func(struct{}) bool) {
	f, versions := in.file, uint64(0)
	for i, part := range f.parts {
		if in.lo != nil && (bytes.Compare(part.Last, in.lo) < 0 || bytes.Compare(part.First, in.hi) >= 0) {
			continue
		}
		in.err = f.scanTable(ctx, i, in.lo, in.hi, func(p *format.Prefix, lsn pg.LSN, sealed []byte) error {
			if order := p.Compare(&in.page); order < 0 || order == 0 && lsn >= in.version.lsn {
				return fmt.Errorf("%w: %s at %s is out of order", format.ErrShape, *p, lsn)
			} else if order > 0 && (bytes.Compare(p[:], part.First) < 0 || bytes.Compare(p[:], part.Last) > 0) || lsn > f.Hi || f.Delta && lsn <= f.Lo {
				return fmt.Errorf("%w: %s at %s does not belong in the layer", format.ErrShape, *p, lsn)
			}
			versions++
			if in.page, in.version = *p, (version{lsn: lsn, value: sealed, lent: true}); lsn > in.above && !yield(struct{}{}) {
				return errMergeStopped
			}
			return nil
		})
		if in.err != nil {
			return
		}
	}
	if in.lo == nil && versions != f.Versions {
		in.err = fmt.Errorf("%w: it has %d versions, but its footer records %d", format.ErrShape, versions, f.Versions)
	}
}

// scanTable calls fn with the versions of a table between two prefixes, or with all, and closes the table.
func (f *LayerFile) scanTable(ctx context.Context, i int, lo, hi []byte, fn func(p *format.Prefix, lsn pg.LSN, sealed []byte) error) error {
	t, err := f.table(ctx, i)
	if err != nil {
		return err
	}
	err = t.each(lo, hi, nil, fn)
	f.tables[i].tail.Store(nil) // the indexes of all tables would grow with the layer
	return errors.Join(err, f.tables[i].close())
}
