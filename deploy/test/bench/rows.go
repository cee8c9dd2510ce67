package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

const (
	smallRows   = 1000
	rowVersions = 1000
	busyOrder   = 1 // the number of the order with many versions
)

// rowsRun is the measurements on one shop.
type rowsRun struct {
	*shop
	failed error // of measurements that the later ones do not depend on

	start  pg.LSN // before the first change
	small  question
	byHand measured
	busy   order    // before its first update
	listed []string // the transactions that stand out
}

// rows measures changes, row history and undo.
func (b *bench) rows(ctx context.Context) error {
	return b.withShop(ctx, b.shopOrders, func(s *shop) error { return (&rowsRun{shop: s}).run(ctx) })
}

func (r *rowsRun) run(ctx context.Context) error {
	for _, step := range []func(context.Context) error{r.smallTransaction, r.versions, r.underLoad, r.accidents} {
		if err := step(ctx); err != nil {
			return errors.Join(r.failed, err)
		}
	}
	return r.failed
}

// fail records the error of a measurement.
func (r *rowsRun) fail(err error) {
	if err != nil {
		progress("rows: %v", err)
		r.failed = errors.Join(r.failed, err)
	}
}

// measure reports the time of a command. Both its first run and its repetitions must meet a goal in seconds, unless that is 0.
func (r *rowsRun) measure(ctx context.Context, what string, seconds float64, note string, q question, baseline measured) {
	first, repeated, err := r.askCold(ctx, q)
	if err != nil {
		r.fail(err)
		return
	}
	goal := ""
	if seconds > 0 {
		goal = fmt.Sprintf("≤ %v s", seconds)
	}
	met := max(first.Median, repeated.Median) <= seconds
	if baseline.Median == 0 {
		r.report.add(what+", first run", goal, met, note, first, repeated)
		return
	}
	r.report.compare(what+", first run", goal, met, note, first, baseline, repeated)
}

// addOne is a statement that adds 1 to the totals of some orders.
func addOne(condition string) string {
	return "update orders set total = total + 1 where " + condition + ";"
}

const selectXID = "select pg_current_xact_id()::xid;"

func (r *rowsRun) smallTransaction(ctx context.Context) (err error) {
	size, err := databaseSize(ctx, r.primary)
	if err != nil {
		return err
	}
	step := r.orders/smallRows - 1
	spread := numbered(step, step*smallRows, step)
	before, err := r.readOrders(ctx, spread)
	if err != nil {
		return err
	}
	if r.start, err = r.caughtUp(ctx); err != nil {
		return err
	}
	xid, err := r.primary.Value(ctx, "postgres", addOne(spread)+selectXID)
	if err != nil {
		return err
	}
	after, err := r.readOrders(ctx, spread)
	if err != nil {
		return err
	}
	r.small, r.listed = showTransaction(xid, before, after), append(r.listed, xid)
	r.byHand, err = r.compareByHand(ctx)
	r.fail(err)
	r.measure(ctx, "a transaction of 1,000 rows", 3, fmt.Sprintf("`changes --xid` with all rows in JSON. They are spread over a database of %.0f MB (%s). "+
		"Before every first run the node is restarted and its files are removed from the page cache. Every result is checked against "+
		"the primary. The baseline runs `everpage restore` to the moment before, copies the table out of both servers, and sorts and "+
		"compares the files", size/1e6, r.shopLoad.origin), r.small, r.byHand)
	return nil
}

// compareByHand finds the rows of the small transaction, which is the primary's latest, without the row commands.
func (r *rowsRun) compareByHand(ctx context.Context) (m measured, err error) {
	progress("rows: restore and comparison by hand")
	return r.timeByHand(ctx, "restore and comparison by hand", r.start, func(dir string, past *pgtest.Server) error {
		for name, server := range map[string]*pgtest.Server{"old": past, "new": r.primary} {
			if _, err := server.SQL(ctx, "postgres", fmt.Sprintf("copy orders to program 'LC_ALL=C sort -S 1G -T %s -o %[1]s/%s'", dir, name)); err != nil {
				return err
			}
		}
		comm := exec.CommandContext(ctx, "comm", "-3", "old", "new")
		comm.Dir, comm.Env = dir, []string{"LC_ALL=C"}
		out, err := comm.Output()
		if lines := bytes.Count(out, []byte("\n")); err != nil || lines != 2*smallRows {
			return errors.Join(fmt.Errorf("the comparison by hand found %d lines, want %d", lines, 2*smallRows), err)
		}
		return nil
	})
}

// timeByHand times a restore and fn, which gets the restored server and a directory that both servers can write.
func (s *shop) timeByHand(ctx context.Context, name string, at pg.LSN, fn func(dir string, past *pgtest.Server) error) (m measured, err error) {
	dir := filepath.Join(s.dir, "by-hand")
	if err := s.primary.MakeDir(dir); err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	began := time.Now()
	data := filepath.Join(dir, "data")
	if err := s.node.call(ctx, nil, "restore", data, "--lsn", at.String()); err != nil {
		return m, err
	}
	past, err := pgtest.Open(ctx, data, pgtest.Config{Dir: filepath.Join(dir, "server"), Settings: nodeSettings()})
	if err != nil {
		return m, err
	}
	defer func() { err = errors.Join(err, past.Close()) }()
	err = fn(dir, past)
	return of(name, "s", time.Since(began).Seconds()), err
}

func (r *rowsRun) readBusy(ctx context.Context) (order, error) {
	orders, err := r.readOrders(ctx, numbered(busyOrder, busyOrder, 1))
	if err != nil || len(orders) != 1 {
		return nil, errors.Join(fmt.Errorf("could not read order %d", busyOrder), err)
	}
	return slices.Collect(maps.Values(orders))[0], nil
}

func (r *rowsRun) versions(ctx context.Context) (err error) {
	if r.busy, err = r.readBusy(ctx); err != nil {
		return err
	}
	if _, err := r.primary.SQL(ctx, "postgres",
		fmt.Sprintf("do $$ begin for i in 1..%d loop %s commit; end loop; end $$", rowVersions, addOne(numbered(busyOrder, busyOrder, 1)))); err != nil {
		return err
	}
	last, err := r.readBusy(ctx)
	if err != nil {
		return err
	}
	r.measure(ctx, "1,000 versions of a row", 2, "`row history`; each version is a transaction",
		rowHistory(r.busy, last, "--from", r.start.String()), measured{})
	return nil
}

// underLoad buries the earlier changes and a DDL statement under the load, and looks for them.
func (r *rowsRun) underLoad(ctx context.Context) error {
	ddl, err := r.primary.Value(ctx, "postgres", "create table returns (id uuid);"+selectXID)
	if err != nil {
		return err
	}
	start, err := walPosition(ctx, r.primary)
	if err != nil {
		return err
	}
	load := func(percent int) error {
		return r.runLoad(ctx, func(at pg.LSN) bool {
			return int64(at-start)*100 >= r.shopWAL*int64(percent)
		})
	}
	progress("rows: running the load")
	if err := load(90); err != nil {
		return err
	}
	long, err := r.longTransaction(ctx, func() error { return load(100) })
	if err != nil {
		return err
	}
	end, err := r.caughtUp(ctx)
	if err != nil {
		return err
	}
	last, err := r.readBusy(ctx)
	if err != nil {
		return err
	}
	r.measure(ctx, "transactions that stand out", 1, fmt.Sprintf("`changes` over %.0f MB of WAL, which %d small transactions wrote",
		float64(end-start)/1e6, r.rounds*roundTransactions), listTransactions(append(r.listed, ddl)...), measured{})
	r.measure(ctx, "a transaction of 1,000 rows under that WAL", 2, "the same transaction and baseline as above", r.small, r.byHand)
	r.measure(ctx, "a transaction of 1,000 rows amid that WAL", 0, "it stays open during the last tenth of the load, which writes to the same table", long, measured{})
	r.measure(ctx, "the versions of the row in all that WAL", 0, "`row history` over the whole load",
		rowHistory(r.busy, last, "--from", r.start.String()), measured{})
	return nil
}

// longTransaction changes the last orders in one transaction, half of them before it calls meanwhile and half after.
func (r *rowsRun) longTransaction(ctx context.Context, meanwhile func() error) (q question, err error) {
	first, middle := r.orders-smallRows+1, r.orders-smallRows/2
	before, err := r.readOrders(ctx, numbered(first, r.orders, 1))
	if err != nil {
		return q, err
	}
	conn, err := pgconn.Connect(ctx, r.primary.ConnString("postgres"))
	if err != nil {
		return q, err
	}
	defer conn.Close(ctx)
	results, err := conn.Exec(ctx, "begin;"+selectXID+addOne(numbered(first, middle, 1))).ReadAll()
	if err != nil {
		return q, err
	}
	xid := string(results[1].Rows[0][0])
	if err := meanwhile(); err != nil {
		return q, err
	}
	if err := conn.Exec(ctx, addOne(numbered(middle+1, r.orders, 1))+"commit").Close(); err != nil {
		return q, err
	}
	after, err := r.readOrders(ctx, numbered(first, r.orders, 1))
	r.listed = append(r.listed, xid)
	return showTransaction(xid, before, after), err
}
