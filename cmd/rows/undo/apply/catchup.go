package apply

import (
	"context"
	"fmt"
	"time"

	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/wal/retry"
)

// This file waits until the history has all that the destination has committed. account.go needs that while it holds
// the locks.

// standbyWait is how long a commit may take to arrive through a standby before the history counts as stale.
const standbyWait = 5 * time.Second

// commitsNotReceivedNote is the note about a history that has turned out to be stale.
func (p *Program) commitsNotReceivedNote() string {
	return fmt.Sprintf("this server's commits did not reach the history in time, so it may lack those after LSN %s", p.plan.Outline.Now.LSN)
}

// catchUp returns a position that has all transactions that had committed on the destination before the call. No node can
// promise that, since it may follow a standby and commits may be asynchronous, so the destination is asked.
//
// complete is false if the destination's commits do not reach the history. If they only take too long, that is an error.
//
// All those transactions have IDs below bound. Each round takes the transactions that have ended in the history, and
// asks the destination whether another one below bound has committed. The history must also have the probe, an empty
// transaction that Prepare committed, or else it could be that of another copy of the server.
func (p *Program) catchUp(db database) (now pageapi.Position, complete bool, _ error) {
	bound, err := session.Query(db.ctx, db.conn, "SELECT pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())")
	if err != nil {
		return now, false, err
	}
	began := time.Now()
	for {
		var followed bool // the probe has arrived, so the history follows this server
		var seen *snapshot
		err := db.whileLocked(began.Add(p.options.Wait+standbyWait), func(ctx context.Context) (err error) {
			const noWait = 0
			if followed, err = p.probe.Await(ctx, p.plan.Outline.Source.Pages, p.plan.Outline.Now.Branch, noWait); err != nil {
				return err
			}
			latest, err := p.plan.Outline.Source.Pages.Resolve(ctx, pageapi.Target{Branch: p.plan.Outline.Now.Branch})
			if err != nil {
				return err
			}
			now = pageapi.Position{Branch: latest.Branch, LSN: latest.LSN}
			seen, err = p.snapshotAt(ctx, now.LSN)
			return err
		})
		if err != nil {
			return now, false, err
		}
		lacking, err := db.holds(seen.lacksCommitBefore(bound[0][0]))
		if err != nil {
			return now, false, err
		}
		switch waited := time.Since(began); {
		case followed && !lacking:
			return now, true, nil
		// A node is an Everpage server. Commits that must pass through a standby or an archive may never reach it.
		case !p.probe.Streamed && waited > min(p.options.Wait, standbyWait): // no node streams from the server itself
			return now, false, nil
		case waited > p.options.Wait:
			return now, false, fmt.Errorf("released the locks, because the history did not catch up with the server within %s; try again, or raise --timeout", p.options.Wait)
		}
		if err := retry.Sleep(db.ctx, 20*time.Millisecond); err != nil {
			return now, false, err
		}
	}
}
