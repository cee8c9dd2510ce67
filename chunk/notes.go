package chunk

import (
	"cmp"
	"context"
	"fmt"

	"everpage/chunk/format"
	"everpage/chunk/internal/notable"
	"everpage/wal/pg"
)

// This file reads the notes that ingest stores for notable transactions. Reads hold a reader and no lock.

// Note describes a notable transaction: one that committed DDL or wrote many rows.
type Note = notable.Note

// NotedAfter returns the LSN after which the lineage lacks none of its own notes.
func (p *Progress) NotedAfter() pg.LSN { return min(cmp.Or(p.Noted, p.Resume), p.Resume) }

// Notes calls fn for the notable transactions that commit in (after, at], newest first, until it returns false. Notes
// may be missing for the commits in (after, gap]; gap is 0 if there are no such commits. It fails with ErrBelowHorizon
// if after precedes Oldest.
func (s *Store) Notes(ctx context.Context, branch uint32, after, at pg.LSN, fn func(notable.Note) bool) (gap pg.LSN, err error) {
	r, err := s.reader()
	if err != nil {
		return 0, err
	}
	defer r.release()
	// Checked after the reader is taken, so that garbage collection cannot remove a version unnoticed.
	if err := s.openMeta(branch, at); err != nil {
		return 0, err
	}
	if oldest := s.Oldest(branch); after < oldest {
		return 0, fmt.Errorf("lineage %d at %s: %w, which is %s", branch, after, ErrBelowHorizon, oldest)
	}
	for _, line := range append([]ancestor{{b: s.branch(branch), at: at}}, s.ancestors(r.ancestry, branch)...) {
		p := line.b.current()
		if p == nil {
			return 0, fmt.Errorf("lineage %d: %w", line.b.num, ErrNoBranch)
		}
		gap = max(gap, min(p.NotedAfter(), line.at, at))
	}
	if gap <= after {
		gap = 0
	} else if last, ok, err := r.commitAt(branch, gap); err != nil {
		return 0, err
	} else if !ok || last.End <= after {
		gap = 0
	}
	p := metaPrefix(branch, notable.MetaKind, [2]uint32{})
	for r.seek(&p, at); ctx.Err() == nil; {
		v, ok, err := r.next()
		if err != nil || !ok || v.lsn <= after {
			return gap, err
		}
		n, err := notable.DecodeNote(v.lsn, format.Body(v.value))
		if err != nil {
			return 0, r.corrupt(&p, v.lsn, err)
		}
		if !fn(n) {
			return gap, nil
		}
	}
	return 0, context.Cause(ctx)
}
