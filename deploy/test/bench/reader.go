package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

const (
	readerDisk   = 384 << 20
	readerMaxWAL = "64MB"
	readerPause  = 10 * time.Millisecond
)

// readerRun measures how long a reader of a cached row waits for the writers of its table.
type readerRun struct{ *mountRun }

// readerWaits has the longest read of each repetition, in milliseconds, and the megabytes per second of its bulk load.
type readerWaits struct{ checkpoints, load, rate series }

func (b *bench) reader(ctx context.Context) error {
	return b.withShopPrimary(ctx, b.mount.orders/4, func(r *mountRun) error { return readerRun{r}.compare(ctx) })
}

func (r readerRun) compare(ctx context.Context) error {
	if err := r.prepareTakeOver(ctx, readerMaxWAL); err != nil {
		return err
	}
	plain, err := r.measureWaits(ctx)
	if err != nil {
		return fmt.Errorf("plain directory: %w", err)
	}
	if err := r.rest(ctx); err != nil {
		return err
	}
	if err := r.lose(ctx, r.primary); err != nil {
		return err
	}
	if err := r.takeOver(ctx, readerDisk); err != nil {
		return err
	}
	small, err := r.measureWaits(ctx)
	if err != nil {
		return err
	}
	r.addWait("longest read of a cached row during checkpoints: "+r.size,
		fmt.Sprintf("one session plans and runs a query by key every %d ms, while the shop's load writes the same table at %s transactions per second for %.0f s. "+
			"Both primaries have `max_wal_size = %s`, and the small one `--disk %dMB`",
			readerPause.Milliseconds(), steadyRate, r.loadDuration().Seconds(), readerMaxWAL, readerDisk>>20),
		small.checkpoints, plain.checkpoints)
	r.addWait("longest read of a cached row during a throttled load: "+number(r.bulkBytes()/1e9)+" GB",
		"the session reads the first row of the table that `COPY` loads, until the end of the next checkpoint",
		small.load, plain.load, of("the load", "MB/s", small.rate...), of("the baseline's", "MB/s", plain.rate...))
	return nil
}

func (r readerRun) addWait(what, note string, small, plain series, details ...measured) {
	ours, peer := of("small primary", "ms", small...), of("plain directory", "ms", plain...)
	r.report.compare(what, "≤ 2×", ours.Median <= 2*peer.Median, note, ours, peer, details...)
}

func (r readerRun) loadDuration() time.Duration { return r.mount.duration / 3 }
func (r readerRun) bulkBytes() float64          { return 2 * readerDisk * r.share }

func (r readerRun) measureWaits(ctx context.Context) (waits readerWaits, err error) {
	for range r.coldRuns() {
		if err := waits.checkpoints.add(r.duringCheckpoints(ctx)); err != nil {
			return waits, err
		}
	}
	for range r.coldRuns() {
		if err := waits.load.add(r.duringBulkLoad(ctx, &waits.rate)); err != nil {
			return waits, err
		}
	}
	progress("reader: %+v", waits)
	return waits, nil
}

func (r readerRun) duringCheckpoints(ctx context.Context) (float64, error) {
	return r.longestRead(ctx, "select total from orders where id = key(1)", func() error {
		if _, err := r.runLoad(ctx, r.loadDuration(), "-R", steadyRate); err != nil {
			return err
		}
		_, err := r.primary.SQL(ctx, "postgres", "checkpoint")
		return err
	})
}

func (r readerRun) duringBulkLoad(ctx context.Context, rates *series) (float64, error) {
	if _, err := r.primary.SQL(ctx, "postgres", createUnvacuumed, "insert into loaded default values"); err != nil {
		return 0, err
	}
	longest, err := r.longestRead(ctx, "select id from loaded where ctid = '(0,1)'", func() error {
		return rates.add(r.repeatExport(ctx, r.bulkBytes()))
	})
	if err != nil {
		return 0, err
	}
	_, err = r.primary.SQL(ctx, "postgres", "drop table loaded")
	return longest, err
}

// longestRead repeats a query while work runs on a primary that was at rest, and returns its longest time in milliseconds.
func (r readerRun) longestRead(ctx context.Context, query string, work func() error) (float64, error) {
	if err := r.rest(ctx); err != nil {
		return 0, err
	}
	conn, err := pgconn.Connect(ctx, r.primary.ConnString("postgres"))
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	if err := conn.Exec(ctx, query).Close(); err != nil { // it caches the row
		return 0, err
	}
	longest, err := longestDuring(ctx, conn, query, readerPause, work)
	return longest.Seconds() * 1000, err
}

// longestDuring repeats a query with pauses while work runs, and returns the longest time that it took.
func longestDuring(ctx context.Context, conn *pgconn.PgConn, query string, pause time.Duration, work func() error) (time.Duration, error) {
	done := make(chan error, 1)
	go func() { done <- work() }()
	var longest time.Duration
	for {
		select {
		case err := <-done:
			return longest, err
		case <-time.After(pause):
		}
		began := time.Now()
		if err := conn.Exec(ctx, query).Close(); err != nil {
			return 0, errors.Join(err, <-done)
		}
		longest = max(longest, time.Since(began))
	}
}
