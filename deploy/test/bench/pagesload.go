package main

// This file has the loads that the primary runs beside the readers of the part "pages".

import (
	"context"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/wal/retry"
)

// smallCommitsRate is how many small commits the primary attempts in a second.
const smallCommitsRate = "1000"

// whileRepeating calls measure, and calls each load again and again until measure returns. A load that fails before
// then fails the measurement.
func whileRepeating(ctx context.Context, measure func(context.Context) error, loads ...func(context.Context) error) error {
	group, ctx := errgroup.WithContext(ctx)
	loading, stop := context.WithCancel(ctx)
	for _, load := range loads {
		group.Go(func() error {
			for loading.Err() == nil {
				if err := load(loading); err != nil && loading.Err() == nil {
					return err
				}
			}
			return nil
		})
	}
	group.Go(func() error {
		defer stop()
		return measure(ctx)
	})
	return group.Wait()
}

// smallCommits changes only pgbench's tables. It skips late transactions, which would else burden a later measurement.
func (r *pagesRun) smallCommits(ctx context.Context) error {
	_, err := r.primary.Pgbench(ctx, "-n", "-N", "-M", "prepared", "-c", strconv.Itoa(loadClients), "-R", smallCommitsRate, "-L", "100", "-T", "600")
	return err
}

func (r *pagesRun) shopScript() string { return filepath.Join(r.dir, "shop.pgbench") }

// runShop runs the shop's load without a rate limit.
func (r *pagesRun) runShop(ctx context.Context, args ...string) error {
	common := []string{"-n", "-M", "prepared", "-c", strconv.Itoa(loadClients), "-f", r.shopScript(), "-D", "orders=" + r.orders()}
	_, err := r.primary.Pgbench(ctx, append(common, args...)...)
	return err
}

// checkpointSoon makes the primary write page images again after a second.
func (r *pagesRun) checkpointSoon(ctx context.Context) error {
	if err := retry.Sleep(ctx, time.Second); err != nil {
		return err
	}
	_, err := r.primary.SQL(ctx, "postgres", "checkpoint")
	return err
}

// transactions returns a counter of the primary's writing transactions.
func (r *pagesRun) transactions(ctx context.Context) (float64, error) {
	return sqlNumber(ctx, r.primary, "select pg_snapshot_xmax(pg_current_snapshot())")
}
