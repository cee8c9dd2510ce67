package pageread

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file answers the questions that package mvcc asks about transactions: which had committed at an LSN, and where the
// commit record of each lies. The nodes keep an index of those records.

// Lineage adapts the page API to package mvcc: it is a History and a Transactions.
type Lineage struct {
	*pageapi.Past
	client *pageapi.Client
	branch uint32
}

// NewLineage returns a reader of a lineage.
func NewLineage(pages *pageapi.Client, branch uint32) Lineage {
	return Lineage{pages.Past(branch), pages, branch}
}

// Snapshot implements mvcc.Transactions.
func (l Lineage) Snapshot(ctx context.Context, at pg.LSN) (*mvcc.Snapshot, error) {
	c, err := l.Cluster(ctx, at)
	if err != nil {
		return nil, err
	}
	return &mvcc.Snapshot{Pages: l.Past, LSN: at, Major: c.Control.Major, Counters: new(c.Control.Copy)}, nil
}

// CommitsOf implements mvcc.CommitIndex.
func (l Lineage) CommitsOf(ctx context.Context, at pg.LSN, xids []pg.TransactionID) (map[pg.TransactionID]mvcc.Commit, error) {
	found, err := l.client.CommitsOf(ctx, pageapi.Position{Branch: l.branch, LSN: at}, xids)
	commits := make(map[pg.TransactionID]mvcc.Commit, len(found))
	for xid, c := range found {
		commits[xid] = mvcc.Commit(c)
	}
	return commits, err
}

// CommitAt implements mvcc.CommitIndex.
func (l Lineage) CommitAt(ctx context.Context, end pg.LSN) (commit mvcc.Commit, err error) {
	err = l.client.Commits(ctx, pageapi.Position{Branch: l.branch, LSN: end}, end-1, func(c pageapi.Commit) error {
		commit = mvcc.Commit(c)
		return nil
	})
	if err == nil && commit.End != end {
		err = pageapi.Errorf(pageapi.Internal, "a transaction is committed from %s on, but no commit record ends there", end)
	}
	return commit, err
}

// CommitCache lists all commits of a range at once, when that has become cheaper than looking up more of them. A Window
// has one, to find the commits that wrote and removed its tuples.
type CommitCache struct {
	Lineage
	mvcc.Range
	xids int // that were assigned in the range

	mu      sync.Mutex
	asked   int           // the number of xids that have been requested so far
	commits []mvcc.Commit // sorted by xid; nil until the range is listed
}

// NewCommitCache returns a cache for the range between two moments.
func NewCommitCache(before, after *Moment) *CommitCache {
	return &CommitCache{Lineage: NewLineage(after.client, after.At.Branch), Range: mvcc.Range{After: before.LSN, Until: after.LSN},
		xids: max(0, int(after.Counters.NextXID-before.Counters.NextXID))}
}

// CommitsOf implements mvcc.CommitIndex for the commits of the range.
//
// One lookup is taken to cost as much as listing listedPerLookup commits. A range of more than maxListed xids is never
// listed, which bounds the memory.
func (c *CommitCache) CommitsOf(ctx context.Context, at pg.LSN, xids []pg.TransactionID) (map[pg.TransactionID]mvcc.Commit, error) {
	const listedPerLookup, maxListed = 256, 2 << 20
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.asked += len(xids); c.asked*listedPerLookup < c.xids || c.xids > maxListed {
		return c.Lineage.CommitsOf(ctx, at, xids)
	}
	byXID := func(a, b mvcc.Commit) int { return cmp.Compare(a.XID, b.XID) }
	if c.commits == nil {
		list := make([]mvcc.Commit, 0, c.xids+1024)
		err := c.client.Commits(ctx, pageapi.Position{Branch: c.branch, LSN: c.Until}, c.After, func(commit pageapi.Commit) error {
			list = append(list, mvcc.Commit(commit))
			return nil
		})
		if err != nil {
			return nil, err
		}
		slices.SortFunc(list, byXID)
		c.commits = list
	}
	found := map[pg.TransactionID]mvcc.Commit{}
	for _, xid := range xids {
		if i, ok := slices.BinarySearchFunc(c.commits, mvcc.Commit{XID: xid}, byXID); ok && c.commits[i].End <= at {
			found[xid] = c.commits[i]
		}
	}
	return found, nil
}
