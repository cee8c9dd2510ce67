package chunk

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file fetches versions that are not local, and serves local ones to other stores. Fetched versions are verified
// for order and checksum, and are not stored. No lock is held during a fetch.

// LayerSource supplies versions that a store has not yet imported or has removed, typically from another node or the
// object store. It must be safe for concurrent use.
type LayerSource interface {
	// Versions returns the lineage's own versions of a page at or below an LSN, newest first, down to the first base
	// version, or all of them if there is none. It must return an error rather than an incomplete list. The error
	// may have a Finding.
	Versions(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]PageVersion, error)
}

// PagesSource is a LayerSource that can fetch many pages at about the cost of one.
type PagesSource interface {
	LayerSource
	// VersionsFrom is like Versions for up to n consecutive pages of a chunk. It must return at least the first.
	VersionsFrom(ctx context.Context, branch uint32, first pg.PageKey, n int, at pg.LSN) ([][]PageVersion, error)
}

// PageVersion is a version in its stored encoding. The checksum in Value also covers the page's key and the LSN.
type PageVersion struct {
	LSN   pg.LSN
	Value []byte
}

type sourceBox struct{ LayerSource }

// SetSource sets the source for versions of owned pages that are not local. If src is nil, reads that need them fail
// with ErrNotHere.
func (s *Store) SetSource(src LayerSource) { s.source.Store(&sourceBox{src}) }

// view is the coverage of a lineage and its ancestors that is valid for one reader, with the source for other versions.
type view struct {
	ctx   context.Context
	cover *cover
	up    []ancestor
	src   LayerSource

	distrust pg.LSN // ignore local page versions at or below this LSN, because one is corrupt
}

// changed reports whether the coverage of b or of an ancestor has changed since the view was taken.
func (v *view) changed(b *branchState) bool {
	if b.cover.Load() != v.cover {
		return true
	}
	for i := range v.up {
		if v.up[i].b.cover.Load() != v.up[i].cover {
			return true
		}
	}
	return false
}

// view acquires a reader that contains all versions within the returned coverage. It loads the coverage before and
// after acquiring the reader, and retries if the two differ.
func (s *Store) view(ctx context.Context, b *branchState) (*reader, view, error) {
	for {
		v := view{ctx: ctx, cover: b.cover.Load()}
		if box := s.source.Load(); box != nil {
			v.src = box.LayerSource
		}
		if lines := s.ancestry(); len(lines) > 0 {
			v.up = s.ancestors(lines, b.num)
		}
		r, err := s.reader()
		if err != nil {
			return nil, v, err
		}
		if !v.changed(b) {
			return r, v, nil
		}
		r.release()
	}
}

// coverageOf returns the coverage of a page and its shard. For the default coverage, the shard is not computed.
func (s *Store) coverageOf(c *cover, key pg.PageKey) (Coverage, placement.Shard) {
	if c == everything {
		return c.rest, 0
	}
	chunk := placement.ChunkOf(key, s.opt.SegmentBlocks)
	shard := placement.ShardOf(chunk, s.opt.Shards)
	return c.chunk(chunk, shard), shard
}

// fetch gets a page's chain at an LSN from the LayerSource and verifies it. All errors wrap a *NotHereError.
func (r *reader) fetch(v view, branch uint32, key pg.PageKey, have Coverage, at, asked pg.LSN) ([]PageVersion, error) {
	notHere := &NotHereError{Branch: branch, Key: key, Shard: r.s.shard(key), At: asked, Have: have}
	if v.src == nil || !have.Owned {
		return nil, notHere
	}
	list, err := v.src.Versions(v.ctx, branch, key, at)
	if FindingOf(err) == CorruptCopy {
		return nil, &corruptSourceError{notHere, err}
	}
	if err != nil {
		return nil, errors.Join(notHere, err)
	}
	r.s.fetched.Add(1)
	r.fetched = true
	p := r.s.pagePrefix(branch, key)
	last := at + 1
	for i, x := range list {
		if x.LSN >= last || (i > 0 && isBase(list[i-1].Value[0])) {
			return nil, errors.Join(notHere, fmt.Errorf("the source's versions are out of order at %s", x.LSN))
		}
		last = x.LSN
		if !format.Sealed(p.AppendKey(r.key[:0], x.LSN), x.Value) {
			return nil, errors.Join(notHere, &CorruptError{Branch: branch, Key: key.String(), LSN: x.LSN, Err: format.ErrChecksum})
		}
	}
	return list, nil
}

// Versions implements LayerSource from local data only. It returns a *NotHereError if the coverage does not include the
// LSN. Complete chunks also serve the LSNs for which Kept is true, even below the horizon.
func (s *Store) Versions(ctx context.Context, branch uint32, key pg.PageKey, at pg.LSN) ([]PageVersion, error) {
	b := s.branch(branch)
	pr := b.current()
	if pr == nil {
		return nil, fmt.Errorf("lineage %d: %w", branch, ErrNoBranch)
	}
	if at > pr.Readable {
		return nil, fmt.Errorf("lineage %d at %s: %w: the latest readable LSN is %s", branch, at, ErrNotYet, pr.Readable)
	}
	r, v, err := s.view(ctx, b)
	if err != nil {
		return nil, err
	}
	defer r.release()
	have, shard := s.coverageOf(v.cover, key)
	above := s.isRetained(b.current(), at)
	answers := have.answers(at) && above
	if !answers && have.Complete { // versions for database copies and fork points are always kept
		copies, err := r.copies(branch, key.Spc, key.DB)
		if err != nil {
			return nil, err
		}
		answers = slices.Contains(copies, at+1) || slices.Contains(r.ancestry.children(branch), at)
	}
	if !answers && !above {
		return nil, s.belowHorizon(branch, b.current(), at)
	}
	if !answers {
		return nil, &NotHereError{Branch: branch, Key: key, Shard: shard, At: at, Have: have}
	}
	dropped, err := r.droppedAt(branch, key, at)
	if err != nil {
		return nil, err
	}
	r.readAsOf(key.RelFork, at)
	var out []PageVersion
	p := s.pagePrefix(branch, key)
	r.seek(&p, at)
	for {
		v, ok, err := r.next()
		if err != nil || !ok || v.lsn <= dropped {
			return out, err // the caller continues in the parent, if any
		}
		out = append(out, PageVersion{v.lsn, append([]byte{}, v.value...)})
		if isBase(v.value[0]) {
			return out, nil
		}
	}
}
