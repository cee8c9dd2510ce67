package undo

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5/pgconn"
)

// indirect reports whether the server's commits can reach the history only through a standby or an archive.
func (p *Program) indirect() bool { return p.probe.Slotless && !p.Forked }

// confirmServer asks the cluster's history, unless the server itself has shown that it has the transactions. It sets
// Stale if the history does not receive the server's commits, which a followed standby may be unaware of.
func (p *Program) confirmServer(ctx context.Context, conn *pgconn.PgConn) error {
	if p.idle() {
		return nil
	}
	shown, wait := p.probe.Conclusive(), p.Wait
	if p.Stale != "" && p.probe.SameAncestry() {
		relations, err := p.relationsAt(ctx, p.Now.LSN)
		if err == nil {
			shown, err = p.guard.HasWitness(ctx, conn, p.Source.Pages, p.Now, relations)
		}
		if err != nil {
			return fmt.Errorf("nothing was written: could not compare the server's pages with the history: %w", err)
		}
	}
	if shown && (p.Stale != "" || !p.indirect()) {
		return nil
	} else if shown {
		wait = min(wait, standbyWait)
	}
	received, err := p.probe.Await(ctx, p.Source.Pages, p.Now.Branch, wait)
	switch {
	case received || err != nil:
		return err
	case shown:
		p.Stale = p.notReceived()
		return nil
	}
	return p.guard.Unverified(p.Stale != "")
}

// requireLaterHistory keeps a script from running on an earlier fork if it may omit rows because of later transactions.
func (p *Program) requireLaterHistory() string {
	fills := func(s *step) bool { return slices.ContainsFunc(s.now.columns, func(c column) bool { return c.filled }) }
	if len(p.history.priors) == 0 && !slices.ContainsFunc(p.steps, fills) {
		return ""
	}
	return p.guard.RequireHistoryUntil(p.Now.LSN)
}
