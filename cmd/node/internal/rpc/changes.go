package rpc

import (
	"context"

	"everpage/chunk"
	"everpage/pageapi"
	"everpage/wal/pg"
)

var _ pageapi.Changes = (*pages)(nil)

// ChangedBlocks implements pageapi.Changes.
func (p *pages) ChangedBlocks(ctx context.Context, at pageapi.Position, q pageapi.BlockQuery, fn func(pg.RelFileLocator, pg.BlockNumber, uint32) error) error {
	return coded(p.store.ChangedBlocks(ctx, chunk.ChangeQuery{
		Branch: at.Branch, After: q.After, At: at.LSN, Files: q.Files, Wanted: q.Wanted, Source: p.backup, WholeChunks: q.WholeChunks,
	}, fn))
}

// Commits implements pageapi.Changes.
func (p *pages) Commits(ctx context.Context, at pageapi.Position, after pg.LSN, xids []pg.TransactionID, fn func(pageapi.Commit) error) error {
	report := func(c chunk.Commit) error {
		if !c.Commit || c.End <= after {
			return nil
		}
		return fn(pageapi.Commit{XID: c.XID, Start: c.Start, End: c.End, Time: c.Time})
	}
	if len(xids) == 0 {
		return coded(p.store.CommitsBetween(ctx, at.Branch, after, at.LSN, report))
	}
	commits, err := p.store.CommitsOfXIDs(ctx, at.Branch, at.LSN, xids)
	if err != nil {
		return coded(err)
	}
	for _, c := range commits {
		if err := report(c); err != nil {
			return err
		}
	}
	return nil
}
