package primaryconf

import (
	"context"
	"fmt"
	"time"

	"everpage/chunk"
	"everpage/cmd/compute/inquiry"
	"everpage/cmd/compute/sortorder"
	"everpage/wal/pg"
	"everpage/wal/retry"
)

// nextTrial returns the trial that replaces the one in a stored report, and the LSN from which it does after a failover.
// If the order has changed, the trial says which files may have the old one.
func (c *Config) nextTrial(ctx context.Context, server inquiry.Server, st Primary, p chunk.Progress, stored []byte) (sortorder.Trial, pg.LSN, error) {
	previous := sortorder.Decode(pg.ParseReport(stored).SortOrder)
	trial, from := sortorder.Decode(c.trial.result), p.Readable
	trial.Timeline = st.Identity.Timeline
	if len(trial.Reordered(previous)) == 0 {
		return trial.After(previous, 0), from, nil
	}
	boundary, err := c.awaitTrial(ctx, server, st.Branch)
	if err != nil {
		return trial, 0, err
	}
	if trial.Timeline != previous.Timeline && p.Fork > p.Horizon {
		from = min(from, p.Fork+1)
		wroteAll, err := c.runsSince(st.Branch, p.Fork)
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
func (c *Config) awaitTrial(ctx context.Context, server inquiry.Server, branch uint32) (pg.LSN, error) {
	if c.trial.position.LSN == 0 {
		position, err := server.Position(ctx)
		if err != nil {
			return 0, err
		}
		c.trial.position = position
	}
	for {
		p, _ := c.opt.Store.Progress(branch)
		if p.Readable >= c.trial.position.LSN {
			return p.Readable, nil
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return 0, fmt.Errorf("%s is not readable yet: %w", c.trial.position.LSN, err)
		}
	}
}

// runsSince reports whether the server of awaitTrial was started before the first commit after an LSN.
func (c *Config) runsSince(branch uint32, lsn pg.LSN) (bool, error) {
	_, first, err := c.opt.Store.Neighbours(branch, lsn)
	if err != nil {
		return false, err
	}
	return first == nil || first.Time.Time().After(c.trial.position.Started), nil
}
