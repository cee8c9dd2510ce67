package primaryconf

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"everpage/chunk"
	"everpage/cmd/sortorder"
	"everpage/wal/pg"
	"everpage/wal/retry"
	"everpage/wal/stream"
)

// nextTrial returns the trial that replaces the one in a stored report, and the LSN from which it does after a failover.
// If the order has changed, the trial says which files may have the old one.
func (c *Config) nextTrial(ctx context.Context, conn *stream.Conn, st Primary, p chunk.Progress, stored []byte) (sortorder.Trial, pg.LSN, error) {
	previous := sortorder.Decode(pg.ParseReport(stored).SortOrder)
	trial, from := c.trial.result, p.Readable
	trial.Timeline = st.Identity.Timeline
	if len(trial.Reordered(previous)) == 0 {
		return trial.After(previous, 0), from, nil
	}
	boundary, err := c.awaitTrial(ctx, conn, st.Branch)
	if err != nil {
		return trial, 0, err
	}
	if trial.Timeline != previous.Timeline && p.Fork > p.Horizon {
		from = min(from, p.Fork+1)
		wroteAll, err := c.runsSince(ctx, conn, st.Branch, p.Fork)
		if err != nil {
			return trial, 0, err
		}
		if wroteAll { // so a REINDEX between the promotion and the trial counts
			boundary = p.Fork
		}
	}
	var lastFile pg.Oid
	err = c.opt.Store.Relations(ctx, st.Branch, boundary, pg.RelFork{}, func(fork pg.RelFork, _ uint32) error {
		lastFile = max(lastFile, fork.Rel)
		return nil
	})
	if err != nil {
		return trial, 0, err
	}
	return trial.After(previous, lastFile), from, nil
}

// awaitTrial returns a readable LSN that includes all that the server wrote before its last trial. Repeated calls wait
// for the same position, so a node that lags gets there too.
func (c *Config) awaitTrial(ctx context.Context, conn *stream.Conn, branch uint32) (pg.LSN, error) {
	if c.trial.position == 0 {
		rows, err := conn.Query(ctx, "SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_flush_lsn() END")
		if err != nil {
			return 0, err
		}
		if c.trial.position, err = pg.ParseLSN(rows[0][0]); err != nil {
			return 0, err
		}
	}
	for {
		p, _ := c.opt.Store.Progress(branch)
		if p.Readable >= c.trial.position {
			return p.Readable, nil
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return 0, fmt.Errorf("%s is not readable yet: %w", c.trial.position, err)
		}
	}
}

// runsSince reports whether the server was started before the first commit after an LSN.
func (c *Config) runsSince(ctx context.Context, conn *stream.Conn, branch uint32, lsn pg.LSN) (bool, error) {
	rows, err := conn.Query(ctx, "SELECT (extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint")
	if err != nil {
		return false, err
	}
	started, err := strconv.ParseInt(rows[0][0], 10, 64)
	if err != nil {
		return false, err
	}
	_, first, err := c.opt.Store.Neighbours(branch, lsn)
	if err != nil {
		return false, err
	}
	return first == nil || first.Time.Time().After(time.UnixMicro(started)), nil
}
