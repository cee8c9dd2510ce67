package pageapi

import (
	"context"

	"everpage/wal/pg"
)

// Commit is the commit record of a top-level transaction.
type Commit struct {
	XID        pg.TransactionID
	Start, End pg.LSN
	Time       pg.Timestamp
}

// ChangedBlocks lists the main-fork blocks that have a version in (after, at.LSN], of the given files or, if files is
// nil, of all. It may list more blocks, never fewer. Listed blocks need not exist at either end of the range, and
// blocks that were only truncated or dropped are not listed: compare the sizes of the file for those.
//
// fn is called once for each file with changes, in the order of the files' locators, with ascending block numbers, and
// only after the whole answer has arrived. The error is OutOfWindow if after is older than the retained history.
func (c *Client) ChangedBlocks(ctx context.Context, at Position, after pg.LSN, files []pg.RelFileLocator, fn func(pg.RelFileLocator, []pg.BlockNumber) error) error {
	return Errorf(Internal, "not implemented")
}

// Commits calls fn for each commit whose record ends in (after, at.LSN], in WAL order. Aborts are left out. An error
// means that the list is incomplete; it is OutOfWindow if after is older than the retained history.
func (c *Client) Commits(ctx context.Context, at Position, after pg.LSN, fn func(Commit) error) error {
	return Errorf(Internal, "not implemented")
}

// CommitsOf finds the newest commit at or before a position of each of the given transactions. Those that aborted, are
// still running, committed before the retained history, or are subtransactions have no entry.
func (c *Client) CommitsOf(ctx context.Context, at Position, xids []pg.TransactionID) (map[pg.TransactionID]Commit, error) {
	return nil, Errorf(Internal, "not implemented")
}
