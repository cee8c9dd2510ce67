package main

import (
	"context"
	"fmt"

	"everpage/deploy/test/pgtest"
)

const manyMoves = 100

// movesRun measures what reading a database costs the node after many moves.
type movesRun struct{ *mountRun }

func (b *bench) moves(ctx context.Context) error {
	return b.withShopPrimary(ctx, b.mount.orders/4, func(r *mountRun) error { return movesRun{r}.compare(ctx) })
}

func (r movesRun) compare(ctx context.Context) error {
	if err := r.prepareTakeOver(ctx, readerMaxWAL); err != nil {
		return err
	}
	if _, err := r.primary.SQL(ctx, "postgres", "create table moves (at timestamptz)"); err != nil {
		return err
	}
	before, err := r.scanCosts(ctx)
	if err != nil {
		return err
	}
	count := max(3, int(manyMoves*r.share))
	for i := range count {
		progress("moves: %d of %d", i+1, count)
		if err := r.move(ctx); err != nil {
			return err
		}
		if _, err := r.primary.SQL(ctx, "postgres", "insert into moves values (now())", firstUpdate); err != nil {
			return err
		}
	}
	after, err := r.scanCosts(ctx)
	if err != nil {
		return err
	}
	ours, peer := of(fmt.Sprint("after ", count, " moves"), "s", after...), of("before them", "s", before...)
	r.report.compare("the node's CPU time for a first scan: "+r.size, "≤ 1.2×", ours.Median <= 1.2*peer.Median,
		"a new successor counts the orders in a sequential scan, after a restart of the node. Each primary in between updates an order, "+
			"and inserts a row into another table", ours, peer)
	return nil
}

func (r movesRun) move(ctx context.Context) error {
	if err := r.primary.Stop(ctx, pgtest.Fast); err != nil {
		return err
	}
	if err := r.lose(ctx, r.primary); err != nil {
		return err
	}
	return r.takeOver(ctx, readerDisk)
}

func (r movesRun) scanCosts(ctx context.Context) (seconds series, _ error) {
	for range r.coldRuns() {
		if err := seconds.add(r.scanCost(ctx)); err != nil {
			return nil, err
		}
	}
	return seconds, nil
}

// scanCost returns the node's CPU seconds for a scan that finds no page in a cache of the server, the mount or the node.
func (r movesRun) scanCost(ctx context.Context) (float64, error) {
	if err := r.node.Stop(); err != nil {
		return 0, err
	}
	if err := r.node.StartAgain(ctx); err != nil {
		return 0, err
	}
	if err := r.followed(ctx); err != nil {
		return 0, err
	}
	if err := r.move(ctx); err != nil {
		return 0, err
	}
	if err := r.rest(ctx); err != nil {
		return 0, err
	}
	defer r.node.profile(ctx, "scan")()
	began, err := usageOf(r.node.Pid())
	if err != nil {
		return 0, err
	}
	if _, err := r.primary.SQL(ctx, "postgres", "set max_parallel_workers_per_gather = 0", "select count(note) from orders"); err != nil {
		return 0, err
	}
	ended, err := usageOf(r.node.Pid())
	return ended.minus(began).cpu, err
}
