package rowchange

import (
	"cmp"
	"context"

	"everpage/cmd/rows/read/pageread"
	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/pg"
)

// This file finds a transaction by its ID: its commit record, its subtransactions and its first write. The ID may be that
// of a subtransaction, which has no commit record of its own.

// unnamedLineage is the branch if the user named none.
const unnamedLineage = 0

// Find returns the newest committed transaction of a lineage that has an xid, or a subtransaction with it. Branch 0 is
// main, or else the only other lineage that has the transaction.
func (s *Source) Find(ctx context.Context, branch uint32, xid pg.TransactionID) (*Transaction, error) {
	t, err := s.findCommit(ctx, branch, xid)
	if err != nil {
		return nil, err
	}
	if t.Subtransactions, err = s.subtransactions(ctx, t.Branch, pageapi.Commit{XID: t.XID, Start: t.Start, End: t.End}); err != nil {
		return nil, err
	}
	if t.WritesAfter, err = pageread.FirstWrite(ctx, s.Pages, t.Branch, t.XID, t.Start); err != nil {
		return nil, err
	}
	return t, nil
}

// findCommit looks for a transaction of the lineage, then for a subtransaction, and only then on other lineages, which
// assign the same xids to other transactions.
func (s *Source) findCommit(ctx context.Context, branch uint32, xid pg.TransactionID) (*Transaction, error) {
	missing := func(err error) bool { return pageapi.CodeOf(err) == pageapi.NotFound }
	r, err := s.Pages.Resolve(ctx, pageapi.Target{Branch: branch, XID: &xid})
	if missing(err) {
		now, failure := s.moment(ctx, branch, latestLSN)
		if failure != nil {
			return nil, failure
		}
		var c pageapi.Commit
		if c, err = s.parentCommit(ctx, now, xid); !missing(err) {
			return &Transaction{XID: c.XID, Branch: now.At.Branch, Start: c.Start, End: c.End, Time: c.Time}, err
		}
	}
	// The user named no lineage, so the search of all lineages decides, even after a success: a commit from before a
	// branch was restored belongs to its earlier lineage. If that search finds nothing either, keep the error of
	// parentCommit, which says why main lacks the transaction.
	if branch == unnamedLineage {
		foundOnMain := err == nil
		anywhere, failure := s.Pages.Resolve(ctx, pageapi.Target{XID: &xid, Anywhere: true})
		if foundOnMain || !missing(failure) {
			r, err = anywhere, failure
		}
	}
	if err != nil {
		return nil, err
	}
	c, err := commitIn(r, xid)
	return &Transaction{XID: xid, Branch: r.Branch, Start: c.Start, End: c.End, Time: c.Time, Note: r.Note}, err
}

// commitIn picks a transaction's commit from the records around the position that its xid was resolved to.
// Resolve moves a position within a DROP DATABASE to before it, which is how the transaction's record can be missing there.
func commitIn(r *pageapi.Resolution, xid pg.TransactionID) (pageapi.Commit, error) {
	for _, e := range r.Around {
		switch {
		case e.XID == xid && e.Kind == "commit":
			return pageapi.Commit{XID: xid, Start: e.Start, End: e.End, Time: e.Time}, nil
		case e.XID == xid:
			return pageapi.Commit{}, pageapi.Errorf(pageapi.NotFound, "transaction %d was rolled back, so it changed nothing", xid)
		}
	}
	return pageapi.Commit{}, pageapi.Errorf(pageapi.Invalid, "transaction %d cannot be read: it committed while a database was being dropped", xid)
}

// parentCommit finds the commit record that set the pg_xact bits of an xid that has no record of its own.
func (s *Source) parentCommit(ctx context.Context, now *pageread.Moment, xid pg.TransactionID) (commit pageapi.Commit, err error) {
	branch := now.At.Branch
	tooOld := pageapi.Errorf(pageapi.NotFound, "transaction %d ended before the retained history begins", xid)
	switch {
	case xid < pg.FirstNormalXID || !now.Begun(xid):
		return commit, pageapi.Errorf(pageapi.NotFound, "transaction %d is not in the history: it has not begun, or has not been received yet; if it ran in a branch, use --branch", xid)
	case mvcc.Precedes(xid, now.Counters.OldestXID):
		return commit, tooOld
	}
	if ok, err := now.Committed(ctx, xid); err != nil {
		return commit, err
	} else if !ok {
		return commit, pageapi.Errorf(pageapi.NotFound, "transaction %d has not committed: it is in progress, prepared or rolled back, or its commit has not been received yet", xid)
	}
	// The start of the retained history is unknown, so step back to any LSN at which it had not committed.
	stopAtFirstBounds := func(_, _ pg.LSN) bool { return true }
	before, end, err := pageread.SearchBack(now.LSN, stopAtFirstBounds, func(lsn pg.LSN) (bool, error) {
		m, err := s.moment(ctx, branch, lsn)
		if err != nil {
			return false, err
		}
		return m.Committed(ctx, xid)
	})
	committedThroughout := before == 0
	if err != nil || committedThroughout {
		return commit, cmp.Or(err, tooOld)
	}
	commits, err := mvcc.ParentCommits(ctx, pageread.NewLineage(s.Pages, branch), mvcc.Range{After: before, Until: end}, []pg.TransactionID{xid})
	return pageapi.Commit(commits[xid]), err
}

// subtransactions returns the other xids whose pg_xact bits a commit record set.
//
// A subtransaction gets its xid after its parent does, so only later xids are examined. completeUnnoted also passes a
// range of several commit records as c.
func (s *Source) subtransactions(ctx context.Context, branch uint32, c pageapi.Commit) (xids []pg.TransactionID, err error) {
	before, err := s.moment(ctx, branch, c.Start)
	if err != nil {
		return nil, err
	}
	after, err := s.moment(ctx, branch, c.End)
	if err != nil {
		return nil, err
	}
	for xid := c.XID + 1; after.Begun(xid); xid++ {
		if was, err := before.Committed(ctx, xid); err != nil {
			return nil, err
		} else if is, err := after.Committed(ctx, xid); err != nil {
			return nil, err
		} else if is && !was {
			xids = append(xids, xid)
		}
	}
	return xids, nil
}
