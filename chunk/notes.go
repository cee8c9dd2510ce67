package chunk

import (
	"context"
	"fmt"

	"everpage/chunk/format"
	"everpage/chunk/internal/notable"
	"everpage/wal/pg"
)

// Note describes a committed transaction that stands out.
type Note = notable.Note

// Notes calls fn for the transactions that stand out and commit in (after, at], newest first, until it returns false.
func (s *Store) Notes(ctx context.Context, branch uint32, after, at pg.LSN, fn func(notable.Note) bool) error {
	return s.noteVersions(ctx, branch, notable.NotesID, after, at, func(lsn pg.LSN, value []byte) (bool, error) {
		n, err := notable.DecodeNote(lsn, value)
		return err == nil && fn(n), err
	})
}

// NoteGaps returns the parts of (after, at] that have commits but were ingested without notes, newest first.
func (s *Store) NoteGaps(ctx context.Context, branch uint32, after, at pg.LSN) ([]notable.Range, error) {
	p := s.branch(branch).current()
	if p == nil {
		return nil, fmt.Errorf("branch %d: %w", branch, ErrNoBranch)
	}
	var gaps []notable.Range
	below := min(at, p.Resume) // everything above it is accounted for
	cover := func(r notable.Range) {
		if r.After >= r.At || r.After >= below {
			return
		}
		if from := max(r.At, after); from < below {
			gaps = append(gaps, notable.Range{After: from, At: below})
		}
		below = r.After
	}
	cover(notable.Tail(p.Tracker, p.Resume))
	if err := s.noteVersions(ctx, branch, notable.CoverageID, after, p.Readable, func(lsn pg.LSN, value []byte) (bool, error) {
		r, err := notable.DecodeCoverage(lsn, value)
		cover(r)
		return true, err
	}); err != nil {
		return nil, err
	}
	if after < below {
		gaps = append(gaps, notable.Range{After: after, At: below})
	}
	r, err := s.reader()
	if err != nil {
		return nil, err
	}
	defer r.release()
	var withCommits []notable.Range
	for _, gap := range gaps {
		last, ok, err := r.commitAt(branch, gap.At)
		if err != nil {
			return nil, err
		}
		if ok && last.End > gap.After {
			withCommits = append(withCommits, gap)
		}
	}
	return withCommits, nil
}

// noteVersions walks the versions in (after, at] of an object of package notable, newest first.
func (s *Store) noteVersions(ctx context.Context, branch, id uint32, after, at pg.LSN, fn func(pg.LSN, []byte) (more bool, err error)) error {
	r, err := s.reader()
	if err != nil {
		return err
	}
	defer r.release()
	// Checked after the reader is taken, so that garbage collection cannot remove a version unnoticed.
	if err := s.openMeta(branch, at); err != nil {
		return err
	}
	if oldest := s.Oldest(branch); after < oldest {
		return fmt.Errorf("branch %d at %s: %w, which is %s", branch, after, ErrBelowHorizon, oldest)
	}
	p := metaPrefix(branch, notable.MetaKind, [2]uint32{id})
	for r.seek(&p, at); ctx.Err() == nil; {
		v, ok, err := r.next()
		if err != nil || !ok || v.lsn <= after {
			return err
		}
		more, err := fn(v.lsn, format.Body(v.value))
		if err != nil {
			return r.corrupt(&p, v.lsn, err)
		}
		if !more {
			return nil
		}
	}
	return context.Cause(ctx)
}
