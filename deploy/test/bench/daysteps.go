package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"everpage/deploy/test/pgtest"
)

// This file has the steps of a day's work.

type dayStep struct {
	name, unit string
	aim        float64 // of the ratio
	note       string
	prepare    func(*workday, context.Context) error // is not timed; may be nil
	run        func(*workday, context.Context) (units float64, _ error)
}

const (
	// usualSteps come first, and are those that Everpage was tuned for.
	usualSteps = 10
	hotOrders  = 10_000
	newTables  = 500
	// sampleShare is the part of the orders that the table sample has.
	sampleShare = 10

	perRow, perTransaction = "rows/s", "tps"
)

var daySteps = []dayStep{
	{name: "`COPY` and a checkpoint", unit: perRow, aim: 0.6, run: (*workday).load},
	{name: "building the indexes", unit: perRow, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.script(ctx, w.orders, w.indexes)
	}},
	{name: "`VACUUM ANALYZE` and a checkpoint", unit: perRow, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.script(ctx, w.orders, "vacuum analyze; checkpoint")
	}},
	{name: "transactions on 10,000 keys", unit: perTransaction, aim: 2, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.transact(ctx, min(hotOrders, w.orders), w.stepDuration())
	}},
	{name: "small commits of one client", unit: perTransaction, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.pgbench(ctx, "insert into notes values (1)", 1, w.stepDuration())
	}},
	{name: "lookups by key", unit: perTransaction, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		const lookup = "\\set n random(1, %d)\nselect total from orders where id = key(:n)"
		return w.pgbench(ctx, fmt.Sprintf(lookup, w.orders), loadClients, w.stepDuration())
	}},
	{name: "transactions on all keys", unit: perTransaction, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.transact(ctx, w.orders, w.stepDuration())
	}},
	{name: "a sum over the table", unit: perRow, aim: 0.6, run: (*workday).sum},
	{name: "an `UPDATE` of 2 % of the rows", unit: perRow, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.script(ctx, w.orders/50, "update orders set state = 'reviewed' where customer < 5000")
	}},
	{name: "creating tables", unit: "tables/s", aim: 0.6, run: (*workday).createTables},

	{name: "a dump and its restore", unit: perRow, aim: 0.6, prepare: (*workday).takeSample, run: (*workday).dumpAndRestore,
		note: "of a table with a tenth of the orders and two indexes, as are the next two steps"},
	{name: "`CREATE INDEX CONCURRENTLY`", unit: perRow, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.script(ctx, w.orders/sampleShare, "create index concurrently on sample (note)")
	}},
	{name: "`VACUUM FULL`", unit: perRow, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.script(ctx, w.orders/sampleShare, "vacuum full sample")
	}},
	{name: "wide rows", unit: perRow, aim: 0.6, run: (*workday).wideRows, note: "documents of 100 orders are inserted, updated and read"},
	{name: "a parallel join", unit: perRow, aim: 0.6, run: func(w *workday, ctx context.Context) (float64, error) {
		return w.script(ctx, w.orders, "select count(*), sum(o.total - s.total) from orders o join sample s using (id)")
	}},
	{name: "the first minute after a failover", unit: perTransaction, aim: 0.6, prepare: (*workday).failOver,
		run: func(w *workday, ctx context.Context) (float64, error) {
			return w.transact(ctx, min(hotOrders, w.orders), 3*w.stepDuration())
		},
		note: "transactions on 10,000 keys. The promoted standby has a warm cache, and no standby of its own to wait for"},
}

// workday is the clients of one side.
type workday struct {
	*bench
	dayData
	server dayServer
	dir    string
	bin    string

	shipped     int // transactions of the shop, each of which adds 1 to a total
	loads       int64
	longestRead time.Duration
}

func (w *workday) prepare(ctx context.Context) (err error) {
	w.bin, err = pgtest.Fetch(ctx, int(pgtest.DefaultMajor))
	if err != nil {
		return err
	}
	_, err = w.script(ctx, 0, w.tables+"\ncreate table public.notes (n int)")
	return err
}

// client runs a program of PostgreSQL, whose last argument is the database.
func (w *workday) client(ctx context.Context, input, program string, args ...string) (string, error) {
	url := strings.ReplaceAll(w.server.url(), "+", "%20")
	return inserter{pgBin: w.bin, url: url}.client(ctx, input, program, args...)
}

// script runs statements, each in its own transaction, and returns the units that they stand for.
func (w *workday) script(ctx context.Context, units int, sql string) (float64, error) {
	_, err := w.client(ctx, sql, "psql", "-X", "-q", "-v", "ON_ERROR_STOP=1")
	return float64(units), err
}

var processed = regexp.MustCompile(`transactions actually processed: (\d+)`)

func (w *workday) pgbench(ctx context.Context, script string, clients int, duration time.Duration) (float64, error) {
	w.loads++
	out, err := w.client(ctx, script, "pgbench", "-n", "-M", "prepared", "-f", "-",
		"-c", fmt.Sprint(clients), "-T", fmt.Sprint(int(duration.Seconds())), "--random-seed", fmt.Sprint(w.seed+w.loads))
	if err != nil {
		return 0, err
	}
	match := processed.FindStringSubmatch(out)
	if match == nil {
		return 0, fmt.Errorf("pgbench reports no count: %s", out)
	}
	return strconv.ParseFloat(match[1], 64)
}

var choiceOfOrder = regexp.MustCompile(`(?m)^\\set n .*$`)

// transact runs the shop's load on the first so many orders, all equally often.
func (w *workday) transact(ctx context.Context, orders int, duration time.Duration) (float64, error) {
	script := choiceOfOrder.ReplaceAllLiteralString(w.shopLoad.load, fmt.Sprintf(`\set n random(1, %d)`, orders))
	count, err := w.pgbench(ctx, script, loadClients, duration)
	w.shipped += int(count)
	return count, err
}

// load also times the reads of the table's first page.
func (w *workday) load(ctx context.Context) (float64, error) {
	conn, err := pgconn.Connect(ctx, w.server.url())
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	read := func() error { return conn.Exec(ctx, "select id from orders where ctid = '(0,1)'").Close() }
	readErr := read() // it loads the catalogs
	stopReading := repeat(func() {
		time.Sleep(readerPause)
		began := time.Now()
		readErr = errors.Join(readErr, read())
		w.longestRead = max(w.longestRead, time.Since(began))
	})
	rows, err := w.script(ctx, w.orders, fmt.Sprintf("copy orders from '%s'; checkpoint", w.file))
	stopReading()
	return rows, errors.Join(err, readErr)
}

// sum also verifies the result.
func (w *workday) sum(ctx context.Context) (float64, error) {
	excess, err := pgtest.Query(ctx, w.server.url(), fmt.Sprintf("select (sum(total) - %s)::bigint from orders", w.total))
	if err == nil && excess != fmt.Sprint(w.shipped) {
		err = fmt.Errorf("the totals have grown by %s in %d transactions", excess, w.shipped)
	}
	return float64(w.orders), err
}

func (w *workday) createTables(ctx context.Context) (float64, error) {
	var sql strings.Builder
	for i := range newTables {
		fmt.Fprintf(&sql, "create table tenant%d (id int primary key, name text);\n", i)
	}
	return w.script(ctx, newTables, sql.String())
}

func (w *workday) takeSample(ctx context.Context) error {
	const sql = `create table sample as table orders limit %d;
		alter table sample add primary key (id);
		create index on sample (customer, changed);
		vacuum analyze sample;
		checkpoint`
	_, err := w.script(ctx, 0, fmt.Sprintf(sql, w.orders/sampleShare))
	return err
}

func (w *workday) dumpAndRestore(ctx context.Context) (float64, error) {
	file := filepath.Join(w.dir, "sample.dump")
	if _, err := w.client(ctx, "", "pg_dump", "--format=custom", "--compress=0", "--table=sample", "--file", file); err != nil {
		return 0, err
	}
	if _, err := w.client(ctx, "", "pg_restore", "--clean", file, "--dbname"); err != nil {
		return 0, err
	}
	return float64(w.orders / sampleShare), os.Remove(file)
}

func (w *workday) wideRows(ctx context.Context) (float64, error) {
	const ordersInDocument = 100
	const sql = `create table documents as
			select abs(hashtext(id::text)) %% %d as id, string_agg(details::text, ' ') as body from sample group by 1;
		update documents set body = body || ' signed' where id %% 4 = 0;
		select sum(hashtext(body)) from documents`
	documents := max(1, w.orders/sampleShare/ordersInDocument)
	return w.script(ctx, documents, fmt.Sprintf(sql, documents))
}

func (w *workday) failOver(ctx context.Context) error { return w.server.failOver(ctx) }
