package chunk

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"everpage/chunk/format"

	"everpage/redo"
	"everpage/wal/pg"
)

// This file lists damaged pages. The damage index and the recorded redo failures only supply candidates; each is
// confirmed by a read. It holds readers, and briefly takes redoFailures.mu.

// DamagedPages calls fn for each page that is unreadable at an LSN because of a record that redo cannot handle or a
// reference to a missing page, including damage inherited through a database copy. A page whose redo fails is included
// only if a read has already encountered that, since the stored data does not show it.
//
// Pages that the store does not own are omitted. Unknown metadata is reported as damage to page 0 of pg_xact.
func (s *Store) DamagedPages(ctx context.Context, branch uint32, at pg.LSN, fn func(e *DamagedError) error) error {
	b, p, err := s.open(branch, at)
	if err != nil {
		return err
	}
	if u := p.Unredone; u != nil && u.Metadata != 0 && at >= u.Metadata {
		if err := fn(&DamagedError{Branch: branch, Key: pg.SLRUPage(pg.Xact, 0), LSN: u.Metadata, Reason: u.Reason}); err != nil {
			return err
		}
	}
	r, err := s.readerAt(b, at)
	if err != nil {
		return err
	}
	defer r.release()
	pages, view, err := s.view(ctx, b) // page reads need a reader with a view
	if err != nil {
		return err
	}
	defer pages.release()
	keys, err := s.suspects(r, branch, at)
	if err != nil {
		return err
	}
	buf := make(pg.Page, pg.BlockSize)
	for _, key := range keys {
		if err := ctx.Err(); err != nil {
			return err
		}
		var err error
		if key.Block == pg.InvalidBlock { // the marker applies to the whole fork
			key.Block = 0
			err = pages.lostSize(b, key, at)
		} else {
			err = pages.page(view, b, key, at, buf)
		}
		var damage *DamagedError
		var away *NotHereError
		switch {
		case errors.As(err, &damage):
			err = fn(damage.of(key))
		case IsLost(err): // since an unknown LSN
			err = fn(&DamagedError{Branch: branch, Key: key, LSN: at, Reason: err.Error()})
		case errors.Is(err, ErrNotFound), errors.As(err, &away) && !away.Have.Owned:
			err = nil // truncated since, or not owned
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// lostSize returns a *DamagedError if an unknown size change may affect pages of the fork, or of one it was copied
// from.
func (r *reader) lostSize(b *branchState, key pg.PageKey, at pg.LSN) error {
	for fork := key.RelFork; ; {
		e, err := r.sizeAt(b.num, fork, at)
		if err != nil || !e.exists {
			return err
		}
		floor, ok, err := r.floor(b.num, fork, e, 0)
		switch {
		case err != nil || !ok:
			return err
		case floor.op == sizeLost:
			return &DamagedError{Branch: b.num, Key: key, LSN: floor.lsn, Reason: lostReason}
		case floor.op != sizeCopy:
			return nil
		}
		fork.RelFileLocator, at = floor.source, floor.lsn-1
	}
}

// suspects returns the pages that were damaged at any time up to an LSN, followed by their possible copies.
func (s *Store) suspects(r *reader, branch uint32, at pg.LSN) (keys []pg.PageKey, err error) {
	seen := map[pg.PageKey]bool{}
	add := func(key pg.PageKey) {
		if !seen[key] {
			seen[key] = true
			keys = append(keys, key)
		}
	}
	lo, hi := format.MakePrefix(format.ClassDamage, branch, 0, 0, 0, 0, 0), format.MakePrefix(format.ClassDamage, branch+1, 0, 0, 0, 0, 0)
	err = r.each(lo, hi, at, func(p *format.Prefix, _ version) error {
		add(p.PageKey())
		return nil
	})
	if err != nil {
		return nil, err
	}
	for _, key := range s.redoFailures.of(branch) {
		add(key)
	}
	copies := map[redo.DatabaseDir][]redo.DatabaseDir{}
	for i := 0; i < len(keys); i++ {
		key := keys[i]
		from := redo.DatabaseDir{Spc: key.Spc, DB: key.DB}
		to, ok := copies[from]
		if !ok && from.Spc != 0 {
			if to, err = r.copyTargets(branch, from, at); err != nil {
				return nil, err
			}
			copies[from] = to
		}
		for _, d := range to {
			key.Spc, key.DB = d.Spc, d.DB
			add(key)
		}
	}
	return keys, nil
}

// Kept reports whether a page's state at an LSN is retained regardless of the horizon, in complete chunks and in base
// layers. That holds just before a copy of its database, and at the fork point of a sharded child.
func (s *Store) Kept(branch uint32, key pg.PageKey, at pg.LSN) (bool, error) {
	r, err := s.reader()
	if err != nil {
		return false, err
	}
	defer r.release()
	copies, err := r.copies(branch, key.Spc, key.DB)
	return slices.Contains(copies, at+1) || slices.Contains(r.ancestry.children(branch), at), err
}

// of returns the error for key, which is the damaged page or a copy of it.
func (e *DamagedError) of(key pg.PageKey) *DamagedError {
	if e.Key == key {
		return e
	}
	c := *e
	c.Key, c.Reason = key, fmt.Sprintf("%s, which it is a copy of: %s", e.Key, e.Reason)
	return &c
}
