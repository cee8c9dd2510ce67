package remedy

import (
	"context"
	"fmt"

	"everpage/cmd/rows/change/rowchange"
	"everpage/cmd/rows/undo/report"
	"everpage/wal/pg"
)

// This file carries out Request.SkipTransactions, in rounds. A round leaves some transactions out, and runs the undo of the
// others. One round is usually enough, since package blocking follows chains to their ends. More are needed if the
// application causes a new conflict meanwhile, or if a chain runs through a constraint that blocking does not consider.
//
// Such a chain could cost a round for each transaction. So after exactRounds, the neighbors in commit order of a transaction
// that stays are left out with it, and each round reaches reachFactor times as far. That ends a chain of a million
// transactions within 15 rounds. It may leave out more than it must, and the report says so.
const (
	exactRounds = 8
	reachFactor = 8
)

// skipTransactions continues after a run that conflicts have blocked. It returns that run if no transaction remains.
func (r *Runner) skipTransactions(ctx context.Context, first *Outcome, how mode) (*Outcome, error) {
	// Only these verdicts count the changes of all selected transactions.
	all, err := first.judge(ctx)
	if err != nil {
		return nil, err
	}
	stays := map[pg.TransactionID]bool{}
	o := first
	round := 0
	for o.Blocked() {
		round++
		verdicts, err := o.judge(ctx)
		if err != nil {
			return nil, err
		}
		if len(verdicts.Staying) == 0 {
			return nil, fmt.Errorf("nothing was written: cannot tell which of %s have the conflicts", report.Describe(o.XIDs))
		}
		for _, xid := range withNeighbors(o.XIDs, verdicts.Staying, reach(round)) {
			stays[xid] = true
		}
		// A tool may roll a migration back in several transactions. If one of those stays, this adds the others.
		o.Program.KeepRollbacksWhole(stays)
		if len(stays) == len(first.XIDs) {
			return first, nil
		}
		request := first.request.without(stays)
		request.Running.Staying.SkippedTables = all.Tally.Of(stays)
		if o, err = r.runOnce(ctx, request, how); err != nil {
			return nil, fmt.Errorf("without %s: %w", report.Describe(request.Running.Staying.SkippedXIDs), err)
		}
	}
	if round > exactRounds {
		o.Notes = append(o.Notes, "new conflicts kept appearing, so some transactions may stay only because they committed near one with a conflict")
	}
	return o, nil
}

// without returns the request for the transactions that do not stay.
func (q Request) without(stays map[pg.TransactionID]bool) Request {
	all := q.Set
	q.SkipTransactions = true
	q.Set = &rowchange.Set{Branch: all.Branch}
	for _, t := range all.Transactions {
		if stays[t.XID] {
			q.Running.Staying.SkippedXIDs = append(q.Running.Staying.SkippedXIDs, t.XID)
		} else {
			q.Set.Transactions = append(q.Set.Transactions, t)
		}
	}
	return q
}

// reach returns how many neighbors on each side a round leaves out: none up to exactRounds, and then 7, 63, 511 and so
// on.
func reach(round int) int {
	n := 1
	for range round - exactRounds {
		n *= reachFactor
	}
	return n - 1
}

// withNeighbors returns the elements of all that are at most n places away from one of some, which is a subsequence of all.
func withNeighbors(all, some []pg.TransactionID, n int) (near []pg.TransactionID) {
	taken := 0 // the elements before this index have been considered
	for i, xid := range all {
		if len(some) == 0 || xid != some[0] {
			continue
		}
		some = some[1:]
		end := min(i+n+1, len(all))
		near = append(near, all[max(i-n, taken):end]...)
		taken = end
	}
	return near
}
