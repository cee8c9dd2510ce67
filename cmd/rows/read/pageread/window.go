package pageread

import (
	"cmp"
	"context"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

// This file lists the tuples that the commits between two moments inserted or deleted, each with those commits.
//
// A transaction may write long before it commits. The functions therefore take an LSN named since, up to which the
// commits in question wrote nothing, and read only the blocks that changed after it. If it is 0, they read all blocks.

// Window is the history of one database between two moments.
type Window struct {
	Lineage       *CommitCache
	Before, After *Moment
	Database      pg.Oid
	Since         pg.LSN // for all commits of the window

	spans map[mvcc.Range]*mvcc.Span // the parts of the window that were read
}

// Moment opens another position of the window's lineage.
func (w *Window) Moment(ctx context.Context, at pg.LSN) (*Moment, error) {
	return Open(ctx, w.After.client, w.After.At.Branch, at)
}

// Blocks lists those of a file that the commits in a range may have written.
//
// If since is 0, those are all blocks that the file had at the start of the range, and those that it gained during it.
func (w *Window) Blocks(ctx context.Context, file pg.RelFileLocator, since pg.LSN, r mvcc.Range) ([]pg.BlockNumber, error) {
	at := pageapi.Position{Branch: w.After.At.Branch, LSN: r.Until}
	changed, err := ChangedBlocks(ctx, w.After.client, at, cmp.Or(since, r.After), []pg.RelFileLocator{file})
	if err != nil {
		return nil, err
	}
	// ChangedBlocks returns nil only if the history no longer reaches back that far.
	if changed == nil {
		return nil, pageapi.Errorf(pageapi.OutOfWindow, "the history before %s was removed while it was being read; try a later start", r.After)
	}
	blocks := changed[file]
	if since != 0 {
		return blocks, nil
	}
	size, err := w.Lineage.Blocks(ctx, pg.RelFork{RelFileLocator: file}, r.After)
	if err != nil {
		return nil, err
	}
	added := blocks[len(Below(blocks, size)):]
	return append(BlockRange(0, size), added...), nil
}

// Resolve is mvcc.Span.Resolve for a part of the window: it finds the commits that inserted and deleted versions.
func (w *Window) Resolve(ctx context.Context, r mvcc.Range, versions []*mvcc.Version) ([]*mvcc.Version, error) {
	const maxSpans = 16 // each caches pages of pg_xact
	if w.spans[r] == nil {
		span, err := mvcc.OpenSpan(ctx, w.Lineage, r)
		if err != nil {
			return nil, err
		}
		if w.spans == nil || len(w.spans) >= maxSpans {
			w.spans = map[mvcc.Range]*mvcc.Span{}
		}
		w.spans[r] = span
	}
	return w.spans[r].Resolve(ctx, versions)
}

// Versions calls fn for the tuples of a file that the commits in (from, to] inserted or deleted.
func (w *Window) Versions(ctx context.Context, file pg.RelFileLocator, since, from, to pg.LSN, fn func(*mvcc.Version)) error {
	if from >= to {
		return nil
	}
	r := mvcc.Range{After: from, Until: to}
	return w.VersionsOf(ctx, file, since, r, r, fn)
}

// VersionsOf is Versions for the commits of a range, but reads the file only in the part r of it. If a commit creates
// or removes the file, r is the one end of its record at which the file exists.
func (w *Window) VersionsOf(ctx context.Context, file pg.RelFileLocator, since pg.LSN, commits, r mvcc.Range, fn func(*mvcc.Version)) error {
	blocks, err := w.Blocks(ctx, file, since, r)
	if err != nil {
		return err
	}
	whole := func(pg.BlockNumber) []mvcc.Range { return []mvcc.Range{r} }
	return mvcc.ScanVersions(ctx, w.Lineage, file, blocks, whole, nil, func(versions []*mvcc.Version, _ int) error {
		versions, err := w.Resolve(ctx, commits, versions)
		if err != nil {
			return err
		}
		for _, v := range versions {
			// Born and Died are zero unless they are among the commits. Seen is the last LSN at which the page had the
			// tuple.
			if v.Died.End != 0 || (v.Born.End != 0 && v.Seen == r.Until) { // a tuple that vanished undeleted was never visible
				fn(v)
			}
		}
		return nil
	})
}

// CatalogVersions is Versions for a system catalog in the whole window, given its rows of pg_class at both ends. If
// VACUUM FULL has moved the catalog, its files are read from the newest to the oldest.
func (w *Window) CatalogVersions(ctx context.Context, first, last *pgcatalog.Relation, fn func(*mvcc.Version)) error {
	r, to := last, w.After.LSN
	for r.File != first.File {
		before, after, err := FileAssigned(ctx, w.After.client, w.After.At.Branch, r, w.Before.LSN, to)
		if err != nil {
			return err
		}
		if err := w.Versions(ctx, r.File, 0, after.LSN, to, fn); err != nil {
			return err
		}
		c, err := before.Catalog(ctx, w.Database)
		if err != nil {
			return err
		}
		r = c.Relations[r.Oid]
		to = before.LSN
	}
	return w.Versions(ctx, r.File, w.Since, w.Before.LSN, to, fn)
}
