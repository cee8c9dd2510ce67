package undoguard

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

// This file sends a probe to a server, and looks for its commit in the history. It also words the error for a server
// that no check has confirmed.
//
// The guard's evidence is inWAL if the server has the commit record, descendant if it forked after the commit at a
// known fork, and sameAncestry if only its forks agree. Guard.followed is the primary's present timeline, or 0 for a
// branch.

// Probe is an empty transaction that ran the guard and committed. If the cluster receives that commit on the lineage of
// the undone transactions, the server's history contains them.
type Probe struct {
	evidence      evidence
	Slotless      bool // no node streams from the server, and it is not a copy that Everpage made
	Streamed      bool // a node streams from the server
	xid           pg.TransactionID
	after, before pg.Timestamp // the commit's time lies between these, by the server's clock
	end           pg.LSN       // at or after the end of the commit record
}

// SendProbe commits a probe, and fails on a server that evidently lacks the transactions. The statements in begin must
// start a transaction, and include those of Guard.SQL.
//
// Another copy of the server may commit a transaction with the same ID. To tell the two apart, SendProbe reads the
// server's clock before and after the COMMIT, in the unit of commit records: microseconds since the year 2000.
func (g *Guard) SendProbe(ctx context.Context, conn *pgconn.PgConn, begin string) (p Probe, _ error) {
	const clock = "(extract(epoch FROM pg_catalog.clock_timestamp() OPERATOR(pg_catalog.-) '2000-01-01 00:00+00') OPERATOR(pg_catalog.*) 1000000)::bigint"

	// A descendant is one of Everpage's copies, unless it is on the primary's present timeline, as after a failover.
	slotless := fmt.Sprintf("NOT %s AND (current_setting('%s') <> '%s' OR pg_walfile_name(pg_current_wal_insert_lsn()) LIKE '%08X%%')",
		nodeStreams, evidenceSetting, descendant, g.followed)
	results, err := conn.Exec(ctx, begin+";\nSELECT "+clock+", pg_current_xact_id()::xid, current_setting("+
		session.Literal(evidenceSetting)+"), "+slotless+", "+nodeStreams+";\nCOMMIT;\nSELECT "+clock+", pg_catalog.pg_current_wal_insert_lsn()").ReadAll()
	if err != nil {
		return Probe{}, err
	}

	// These are the rows of the two SELECT statements, before and after the COMMIT.
	inside, outside := results[len(results)-3].Rows[0], results[len(results)-1].Rows[0]
	p.evidence, p.Slotless = evidence(inside[2]), string(inside[3]) == "t" && g.followed != 0
	p.Streamed = string(inside[4]) == "t"
	if p.end, err = pg.ParseLSN(string(outside[1])); err == nil {
		_, err = fmt.Sscan(fmt.Sprintf("%s %s %s", inside[0], inside[1], outside[0]), &p.after, &p.xid, &p.before)
	}
	return p, err
}

// Conclusive reports whether the server itself has shown that it has the transactions.
func (p Probe) Conclusive() bool { return p.evidence == inWAL || p.evidence == descendant }

// SameAncestry reports whether the server has the transactions unless it is a copy, or was set back.
func (p Probe) SameAncestry() bool { return p.evidence == sameAncestry }

// Await reports whether the lineage of a branch receives the probe's commit within wait. It gives up early once the
// history has passed the place of that commit without containing it.
func (p Probe) Await(ctx context.Context, pages *pageapi.Client, branch uint32, wait time.Duration) (bool, error) {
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

// ExtendHistory is the hint for a history that lacks the server's later work.
const ExtendHistory = `Bring the history up to date (after an import: "everpage attach CONNINFO --wait"), ` +
	`and run "everpage undo" again with --into and --apply.`

// Unverified returns the error for a server without evidence. stale means that the history is known to end early.
func (g *Guard) Unverified(stale bool) error {
	if stale {
		return fmt.Errorf("nothing was written: cannot verify that transaction %d committed on this server, because neither "+
			"its WAL nor its pages show that, and its latest commits are not in the same history in Everpage\nHINT: Connect "+
			"as a superuser. %s If you are sure that the server has the transaction, write a script with --file and run it "+
			"as a superuser", g.newest.XID, ExtendHistory)
	}
	return fmt.Errorf("nothing was written: cannot verify that transaction %d committed on this server, because the "+
		"server's latest commits are not in the same history in Everpage\nHINT: The server may be a copy, or may have been "+
		"set back. If Everpage is only behind, raise --timeout. If you are sure that the server has the transaction, "+
		"write a script with --file and run it as a superuser", g.newest.XID)
}
