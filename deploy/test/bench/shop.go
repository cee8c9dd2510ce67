package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// shop is a primary with the shop's database, and a node that follows it.
type shop struct {
	*bench
	orders  int
	dir     string
	primary *pgtest.Server
	node    *served
	clones  *nodetest.Clones
	rounds  int // of the load so far
}

// withShop makes a shop, calls fn, and removes the shop.
func (b *bench) withShop(ctx context.Context, orders int, fn func(*shop) error) (err error) {
	s := &shop{bench: b, orders: orders, dir: filepath.Join(b.work, "rows")}
	defer func() { err = errors.Join(err, os.RemoveAll(s.dir)) }()
	if s.node, err = b.serve(ctx, filepath.Join(s.dir, "node"), nil); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.node.Stop()) }()
	if s.clones, err = nodetest.StartClones(s.node.Node); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.clones.Close()) }()
	if s.primary, err = pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(s.dir, "primary"), Settings: nodeSettings()}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.primary.Close()) }()
	progress("shop: making %d orders", orders)
	if _, err := s.primary.Psql(ctx, "postgres", b.shopLoad.schema, map[string]string{"orders": strconv.Itoa(orders)}); err != nil {
		return err
	}
	if err := s.node.call(ctx, nil, "attach", s.primary.URI("postgres"), "--wait"); err != nil {
		return err
	}
	return fn(s)
}

// caughtUp stops autovacuum, waits until the node has all that the primary has written, and returns that position.
func (s *shop) caughtUp(ctx context.Context) (pg.LSN, error) {
	at, err := quiet(ctx, s.primary)
	if err == nil {
		_, err = s.node.waitReadable(ctx, at)
	}
	settle()
	return at, err
}

// emptyCaches restarts the node, and removes its files from the operating system's page cache in between.
func (s *shop) emptyCaches(ctx context.Context) error {
	at, err := s.caughtUp(ctx)
	if err != nil {
		return err
	}
	if err := s.node.stop(); err != nil {
		return err
	}
	if err := errors.Join(uncache(s.node.Data()), s.node.StartAgain(ctx)); err != nil {
		return err
	}
	_, err = s.node.waitReadable(ctx, at)
	return err
}

// roundTransactions is the number of transactions in a round of the load.
const roundTransactions = 4000

// runLoad runs rounds of the load, with autovacuum on, until enough accepts the position of the WAL. The load leaves the
// last smallRows orders alone.
func (s *shop) runLoad(ctx context.Context, enough func(pg.LSN) bool) error {
	const clients = 4
	script := filepath.Join(s.dir, "shop.pgbench")
	if err := os.WriteFile(script, []byte(s.shopLoad.load), 0o644); err != nil {
		return err
	}
	if _, err := s.primary.SQL(ctx, "postgres", "alter system reset autovacuum", "select pg_reload_conf()"); err != nil {
		return err
	}
	for told := time.Now(); ; s.rounds++ {
		at, err := walPosition(ctx, s.primary)
		if err != nil || enough(at) {
			return err
		}
		if time.Since(told) > 30*time.Second {
			told = time.Now()
			progress("shop: %d transactions of the load, WAL at %s", s.rounds*roundTransactions, at)
		}
		if _, err := s.primary.Pgbench(ctx, "-n", "-M", "prepared", "-c", fmt.Sprint(clients), "-t", fmt.Sprint(roundTransactions/clients),
			"-f", script, "-D", fmt.Sprint("orders=", s.orders-smallRows), "--random-seed", fmt.Sprint(s.seed+int64(s.rounds))); err != nil {
			return err
		}
	}
}
