package pageread

import (
	"context"
	"slices"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file finds positions by probing the history, above all the one from which a transaction may have written. Only the
// blocks that changed after that have to be read for its rows.

// FirstWrite returns an LSN, at most at, up to which a transaction wrote nothing, or 0 if it began before the retained
// history. The same holds for all transactions with later xids.
func FirstWrite(ctx context.Context, pages *pageapi.Client, branch uint32, xid pg.TransactionID, at pg.LSN) (pg.LSN, error) {
	begun := func(lsn pg.LSN) (bool, error) {
		m, err := Open(ctx, pages, branch, lsn)
		return err == nil && m.Begun(xid), err
	}
	if ok, err := begun(at); err != nil || !ok {
		return at, err
	}
	// A little too early costs a few more candidate blocks.
	first, _, err := SearchBack(at, func(lo, hi pg.LSN) bool { return hi-lo <= max(64, (at-hi)/64) }, begun)
	return first, err
}

// Since returns the FirstWrite of the oldest transaction that commits in a span. The rows that a
// transaction wrote before the span become visible without a page version in it.
func Since(ctx context.Context, pages *pageapi.Client, from *Moment, to pageapi.Position) (pg.LSN, error) {
	oldest := from.Counters.NextXID.XID()
	err := pages.Commits(ctx, to, from.LSN, func(c pageapi.Commit) error {
		if mvcc.Precedes(c.XID, oldest) {
			oldest = c.XID
		}
		return nil
	})
	// If even the oldest xid was assigned within the span, nothing was written before it.
	if err != nil || !from.Begun(oldest) {
		return from.LSN, err
	}
	return FirstWrite(ctx, pages, to.Branch, oldest, from.LSN)
}

// Exactly makes SearchBack find adjacent LSNs.
func Exactly(lo, hi pg.LSN) bool { return hi-lo == 1 }

// SearchBack finds where a condition that holds at an LSN began to hold: not at lo, but at hi. It narrows the two until
// near accepts them. lo is 0 if the condition holds in all of the retained history.
//
// It steps back by distances that grow fourfold until the condition fails, and then bisects. A position that is no
// longer retained also bounds the search, but proves nothing, so the search then goes on until it finds a retained one
// at which the condition fails, or none is left.
func SearchBack(at pg.LSN, near func(lo, hi pg.LSN) bool, holds func(pg.LSN) (bool, error)) (lo, hi pg.LSN, err error) {
	retained := false // of lo
	hi = at
	for step := pg.LSN(1024); hi-lo > 1 && (!retained || !near(lo, hi)); {
		probe := lo + (hi-lo)/2
		if lo == 0 && step < hi/2 {
			probe, step = hi-step, step*4
		}
		switch ok, err := holds(probe); {
		case pageapi.CodeOf(err) == pageapi.OutOfWindow:
			lo, retained = probe, false
		case err != nil:
			return 0, 0, err
		case ok:
			hi = probe
		default:
			lo, retained = probe, true
		}
	}
	if !retained {
		lo = 0
	}
	return lo, hi, nil
}

// ChangedBlocks lists the blocks of some files, or of all, that have a version after since. It returns nil if
// the history does not reach back to since.
func ChangedBlocks(ctx context.Context, pages *pageapi.Client, at pageapi.Position, since pg.LSN, files []pg.RelFileLocator) (map[pg.RelFileLocator][]pg.BlockNumber, error) {
	if since == 0 {
		return nil, nil
	}
	changed := map[pg.RelFileLocator][]pg.BlockNumber{}
	err := pages.ChangedBlocks(ctx, at, since, files, func(file pg.RelFileLocator, blocks []pg.BlockNumber) error {
		changed[file] = slices.Clone(blocks)
		return nil
	})
	if pageapi.CodeOf(err) == pageapi.OutOfWindow {
		return nil, nil
	}
	return changed, err
}

// FileAssigned returns the moments on both sides of the record in (from, to] that gave a relation the file it has at to.
func FileAssigned(ctx context.Context, pages *pageapi.Client, branch uint32, r *pgcatalog.Relation, from, to pg.LSN) (before, after *Moment, err error) {
	lo, hi, err := SearchBack(to, Exactly, func(lsn pg.LSN) (bool, error) {
		if lsn <= from {
			return false, nil
		}
		m, err := Open(ctx, pages, branch, lsn)
		if err != nil {
			return false, err
		}
		names, err := m.Names(ctx)
		if err != nil {
			return false, err
		}
		named, ok, err := names.Of(ctx, r.File)
		return ok && named.Oid == r.Oid, err
	})
	if err != nil {
		return nil, nil, err
	}
	if before, err = Open(ctx, pages, branch, max(lo, from)); err != nil {
		return nil, nil, err
	}
	after, err = Open(ctx, pages, branch, hi)
	return before, after, err
}
