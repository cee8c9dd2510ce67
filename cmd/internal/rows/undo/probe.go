package undo

import (
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/cmd/internal/session"
	"everpage/pageapi"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// probe is an empty transaction that ran the guard and committed. If the cluster receives that commit on the lineage of
// the undone transactions, the server's history contains them.
type probe struct {
	evidence      evidence
	xid           pg.TransactionID
	after, before pg.Timestamp // the commit's time lies between these, by the server's clock
	end           pg.LSN       // at or after the end of the commit record
}

// sendProbe fails on a server that evidently lacks the transactions.
func (p *Program) sendProbe(ctx context.Context, conn *pgconn.PgConn) (probe, error) {
	const clock = "(extract(epoch FROM pg_catalog.clock_timestamp() - '2000-01-01 00:00+00') * 1000000)::bigint"
	results, err := conn.Exec(ctx, p.begin()+";\nSELECT "+clock+", pg_current_xact_id()::xid, current_setting("+
		session.Literal(evidenceSetting)+");\nCOMMIT;\nSELECT "+clock+", pg_catalog.pg_current_wal_insert_lsn()").ReadAll()
	if err != nil {
		return probe{}, err
	}
	inside, outside := results[len(results)-3].Rows[0], results[len(results)-1].Rows[0]
	end, err := pg.ParseLSN(string(outside[1]))
	return probe{
		evidence: evidence(inside[2]), xid: pg.TransactionID(integer(inside[1])), end: end,
		after: pg.Timestamp(integer(inside[0])), before: pg.Timestamp(integer(outside[0])),
	}, err
}

// confirmServer asks the cluster's history, unless the server itself has shown that it has the transactions.
func (p *Program) confirmServer(ctx context.Context, wait time.Duration) error {
	if p.idle() || p.probe.evidence == inWAL || p.probe.evidence == descendant {
		return nil
	}
	received, err := p.probe.await(ctx, p.Source.Pages, p.Now.Branch, wait)
	if received || err != nil {
		return err
	}
	return fmt.Errorf("nothing was written: cannot verify that transaction %d committed on this server, because the "+
		"server's latest commits are not in the same history in Everpage\nHINT: The server may be a copy, or may have been "+
		"set back. If Everpage is only behind, raise --timeout. If you are sure that the server has the transaction, "+
		"write a script with --file and run it as a superuser", p.guard.newest.XID)
}

// await reports whether a lineage receives the probe's commit in time.
func (p probe) await(ctx context.Context, pages *pageapi.Client, branch uint32, wait time.Duration) (bool, error) {
	for deadline := time.Now().Add(wait); ; {
		now, err := pages.Resolve(ctx, pageapi.Target{Branch: branch})
		if err != nil {
			return false, err
		}
		commits, err := pages.CommitsOf(ctx, pageapi.Position{Branch: branch, LSN: now.LSN}, []pg.TransactionID{p.xid})
		if err != nil {
			return false, err
		}
		if c, ok := commits[p.xid]; ok && c.End <= p.end && p.after <= c.Time && c.Time <= p.before {
			return true, nil
		}
		if now.LSN >= p.end || time.Now().After(deadline) {
			return false, nil
		}
		if err := retry.Sleep(ctx, 50*time.Millisecond); err != nil {
			return false, err
		}
	}
}
