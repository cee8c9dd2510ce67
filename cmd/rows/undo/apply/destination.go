package apply

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
)

// This file makes sure that the destination is a server whose history the plan describes, and not a copy that has gone
// another way. Package undoguard has the tests. A probe is an empty transaction on the destination, whose arrival in
// the history proves that.

// historyIsStale reports whether the history may lack the destination's later work.
func (p *Program) historyIsStale() bool { return p.staleReason != "" }

// historyFollowsDestination reports whether the destination's new commits are expected to reach the history.
func (p *Program) historyFollowsDestination() bool { return !p.historyIsStale() && !p.options.Forked }

// indirect reports whether the server's commits can reach the history only through a standby or an archive. Slotless
// says that Everpage neither streams from the server nor made it as a copy.
func (p *Program) indirect() bool { return p.probe.Slotless && !p.options.Forked }

// confirmServer fails unless the destination is known to have the transactions. The server may have shown that itself:
// by its WAL or its timelines, or, if the history is stale, by a page that equals the history's.
//
//   - If it has not, the probe must arrive in the history.
//   - If it has, nothing more is needed. But if its commits pass through a standby or an archive, a probe that does not
//     arrive soon shows that the history is stale.
func (p *Program) confirmServer(ctx context.Context, conn *pgconn.PgConn) error {
	if p.nothingToRun() {
		return nil
	}
	shown, wait := p.probe.Conclusive(), p.options.Wait
	// SameAncestry says that the server has the transactions unless it is a copy or was set back. A page can settle
	// that.
	if p.historyIsStale() && p.probe.SameAncestry() {
		relations, err := p.plan.RelationsAt(ctx, p.plan.Outline.Now.LSN)
		if err == nil {
			shown, err = p.plan.Guard.HasWitness(ctx, conn, p.plan.Outline.Source.Pages, p.plan.Outline.Now, relations)
		}
		if err != nil {
			return fmt.Errorf("nothing was written: could not compare the server's pages with the history: %w", err)
		}
	}
	if shown && (p.historyIsStale() || !p.indirect()) {
		return nil
	}
	if shown {
		wait = min(wait, standbyWait)
	}
	received, err := p.probe.Await(ctx, p.plan.Outline.Source.Pages, p.plan.Outline.Now.Branch, wait)
	switch {
	case received || err != nil:
		return err
	case shown:
		p.staleReason = p.commitsNotReceivedNote()
		return nil
	}
	return p.plan.Guard.Unverified(p.historyIsStale())
}

// requireLaterHistory makes a script fail on a copy of the server that forked before Outline.Now, in two cases:
//
//   - The script may omit rows because of transactions that the copy lacks. It omits those that an earlier undo has
//     reverted, and neither deletes nor fills those that were deleted since.
//   - The copy has the origin of an undo in the script's tables (origin.go). It reuses the history's transaction IDs, so
//     nothing tells whether the plan knows that undo.
func (p *Program) requireLaterHistory() string {
	require := p.plan.Guard.RequireHistoryUntil(p.plan.Outline.Now.LSN)
	fills := func(s *step) bool { return s.anyColumn(func(c column) bool { return c.replacesDropped }) }
	if len(p.plan.EarlierUndos) > 0 || p.foundGone() || slices.ContainsFunc(p.steps, fills) {
		return require
	}
	return "IF EXISTS (SELECT FROM " + origins + " WHERE " + shareTable("scope", p.originScope()) + ") THEN\n" + require + "END IF;\n"
}
