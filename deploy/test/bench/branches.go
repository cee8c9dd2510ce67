package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

const (
	firstOrder       = " where id = (select id from orders order by id limit 1)"
	changeFirstOrder = "update orders set total = total + 1" + firstOrder
)

// branchRun is the measurements of named branches on one shop.
type branchRun struct {
	*shop
	port int // of the endpoint
}

// branches measures named branches on one node.
func (b *bench) branches(ctx context.Context) error {
	return b.withEndpoint(ctx, b.shopOrders, func(r *branchRun) error {
		for _, step := range []func(context.Context) error{r.sleeping, r.waking, r.commits, r.wakingOften, r.masking} {
			if err := step(ctx); err != nil {
				return err
			}
		}
		return nil
	})
}

// withEndpoint calls fn with a shop whose branches sleep as soon as they are idle.
func (b *bench) withEndpoint(ctx context.Context, orders int, fn func(*branchRun) error) error {
	return b.withShop(ctx, orders, func(s *shop) (err error) {
		port, err := pgtest.HoldPort("127.0.0.1")
		if err != nil {
			return err
		}
		defer port.Release()
		r := &branchRun{s, port.Number}
		if _, err := s.caughtUp(ctx); err != nil {
			return err
		}
		stop, err := s.clones.ServeSQL(r.endpoint(), "--branch-idle", "1ms")
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, stop()) }()
		return fn(r)
	})
}

func (r *branchRun) endpoint() string { return fmt.Sprint("127.0.0.1:", r.port) }

// create makes a branch, and returns its connection string.
func (r *branchRun) create(ctx context.Context, name string, args ...string) (string, error) {
	var b struct{ URL string }
	err := r.node.call(ctx, &b, append([]string{"branch", "create", name, "--endpoint", r.endpoint()}, args...)...)
	return b.URL, err
}

// asleep waits until no branch has a server.
func (r *branchRun) asleep(ctx context.Context) error {
	for {
		servers, err := filepath.Glob(filepath.Join(r.clones.Dir, "branch-*"))
		if err != nil || len(servers) == 0 {
			return err
		}
		if err := retry.Sleep(ctx, 10*time.Millisecond); err != nil {
			return err
		}
	}
}

func (r *branchRun) sleeping(ctx context.Context) error {
	resident := func() (float64, error) {
		if err := r.emptyCaches(ctx); err != nil {
			return 0, err
		}
		if err := retry.Sleep(ctx, 5*time.Second); err != nil {
			return 0, err
		}
		kib, err := procValue(fmt.Sprintf("/proc/%d/status", r.node.Pid()), "VmRSS:")
		return kib / 1024, err
	}
	size, err := databaseSize(ctx, r.primary)
	if err != nil {
		return err
	}
	without, err := resident()
	if err != nil {
		return err
	}
	var seconds []float64
	uris := make([]string, r.manyBranches)
	for i := range uris {
		began := time.Now()
		if uris[i], err = r.create(ctx, fmt.Sprint("sleeping", i)); err != nil {
			return err
		}
		seconds = append(seconds, time.Since(began).Seconds())
	}
	created := of("everpage", "s", seconds...)
	r.report.add("`branch create`", "≤ 0.2 s", created.Median <= 0.2, fmt.Sprintf("of a database of %.0f MB, %d times; the branches stay for the rows below", size/1e6, r.manyBranches), created)
	writers, writing := errgroup.WithContext(ctx)
	writers.SetLimit(4)
	for _, uri := range uris {
		writers.Go(func() error {
			_, err := pgtest.Query(writing, uri, changeFirstOrder)
			return err
		})
	}
	if err := errors.Join(writers.Wait(), r.asleep(ctx)); err != nil {
		return err
	}
	with, err := resident()
	if err != nil {
		return err
	}
	r.report.add(fmt.Sprintf("memory for %d sleeping branches", r.manyBranches), "≤ 50 MiB", with-without <= 50, "each was woken once and written to. Resident in the node, five seconds after a restart",
		of("more", "MiB", with-without), of("with them", "MiB", with), of("without", "MiB", without))
	return nil
}

// wake reads a row in a sleeping branch, changes it, and waits until the branch sleeps again. It returns the time of the read.
func (r *branchRun) wake(ctx context.Context, uri string) (seconds float64, err error) {
	began := time.Now()
	if total, err := pgtest.Query(ctx, uri, "select total from orders"+firstOrder); err != nil || total == "" {
		return 0, fmt.Errorf("the first row is %q: %w", total, err)
	}
	seconds = time.Since(began).Seconds()
	if _, err := pgtest.Query(ctx, uri, changeFirstOrder); err != nil {
		return 0, err
	}
	return seconds, r.asleep(ctx)
}

func (r *branchRun) measureWakes(ctx context.Context, what, note, uri string) error {
	seconds := make([]float64, 2*r.runs)
	for i := range seconds {
		var err error
		if seconds[i], err = r.wake(ctx, uri); err != nil {
			return err
		}
	}
	m := of("everpage", "s", seconds...)
	r.report.add("from sleep to the first row"+what, "≤ 0.5 s", m.Median <= 0.5, note, m)
	return nil
}

func (r *branchRun) waking(ctx context.Context) error {
	uri, err := r.create(ctx, "depth1")
	if err != nil {
		return err
	}
	if err := r.measureWakes(ctx, "", "a connection with TLS and SCRAM, and a read by key; each wake also updates that row", uri); err != nil {
		return err
	}
	for depth := 2; depth <= 10; depth++ {
		if uri, err = r.create(ctx, fmt.Sprint("depth", depth), "--from", fmt.Sprint("depth", depth-1)); err != nil {
			return err
		}
		if _, err := r.wake(ctx, uri); err != nil {
			return err
		}
	}
	return r.measureWakes(ctx, ", at a depth of 10", "", uri)
}

func (r *branchRun) wakingOften(ctx context.Context) error {
	uri, err := r.create(ctx, "often")
	progress("branches: waking %d times", r.manyBranches)
	for i := 0; i < r.manyBranches && err == nil; i++ {
		_, err = r.wake(ctx, uri)
	}
	if err != nil {
		return err
	}
	progress("branches: measuring")
	return r.measureWakes(ctx, fmt.Sprintf(", after %d wakes", r.manyBranches), "", uri)
}

// commits runs TPC-B in turns on a branch and on a plain server with a synchronous standby.
func (r *branchRun) commits(ctx context.Context) (err error) {
	uri, err := r.create(ctx, "tpcb")
	if err != nil {
		return err
	}
	u, err := url.Parse(uri)
	if err != nil {
		return err
	}
	password, _ := u.User.Password()
	branch, err := pgtest.OfBranch(ctx, r.primary.Major(), r.port, "tpcb", password, "")
	if err != nil {
		return err
	}
	awake, err := branch.Conn(ctx, "postgres")
	if err != nil {
		return err
	}
	defer awake.Close(ctx)
	settings := map[string]string{"fsync": "on", "max_wal_size": "1GB"}
	if settings["shared_buffers"], err = branch.Value(ctx, "postgres", "show shared_buffers"); err != nil {
		return err
	}
	plain, err := pgtest.Start(ctx, pgtest.Config{Dir: filepath.Join(r.dir, "plain"), Settings: pgtest.Merge(nodeSettings(), settings)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, plain.Close()) }()
	standby, err := plain.Standby(ctx, "standby", pgtest.Config{Dir: filepath.Join(r.dir, "standby"), Settings: pgtest.Merge(nodeSettings(), settings)})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, standby.Close()) }()
	if _, err := plain.SQL(ctx, "postgres", "alter system set synchronous_standby_names = '*'", "alter system set synchronous_commit = on", "select pg_reload_conf()"); err != nil {
		return err
	}
	if err := plain.WaitTrue(ctx, "select exists (select from pg_stat_replication where sync_state = 'sync')"); err != nil {
		return err
	}
	servers, connections := []*pgtest.Server{branch, plain}, []string{branch.ConnString("postgres"), plain.ConnString("postgres")}
	for _, s := range servers {
		if _, err := s.Pgbench(ctx, "-i", "-q", "-s", "10"); err != nil {
			return err
		}
	}
	defer r.node.profile(ctx, "tpcb")()
	for _, clients := range []int{1, 8} {
		var rates [2]series
		for range r.runs {
			for i, s := range servers {
				out, err := s.Pgbench(ctx, "-n", "-c", fmt.Sprint(clients), "-T", fmt.Sprint(r.readSeconds), connections[i])
				if err != nil {
					return err
				}
				if err := rates[i].add(rateIn(out)); err != nil {
					return err
				}
			}
		}
		ours, theirs := of("branch", "tps", rates[0]...), of("a plain server with a synchronous standby", "tps", rates[1]...)
		r.report.compare(fmt.Sprintf("TPC-B with `-c %d`", clients), "≥ 0.6×", ours.Median >= 0.6*theirs.Median,
			fmt.Sprintf("scale 10, %d s in turns, over TCP without TLS, with %s of shared buffers; all processes share the cores", r.readSeconds, settings["shared_buffers"]), ours, theirs)
	}
	return nil
}

// masking masks a table in a new branch and then on the primary. The table has a database of its own.
func (r *branchRun) masking(ctx context.Context) error {
	const script = "update customers set name = 'Customer ' || id, email = md5(random()::text) || '@example.com'"
	file, rows := filepath.Join(r.dir, "mask.sql"), r.orders/8
	if err := os.WriteFile(file, []byte(script), 0o600); err != nil {
		return err
	}
	if _, err := r.primary.SQL(ctx, "postgres", "create database crm", "alter system set fsync = on", "select pg_reload_conf()"); err != nil {
		return err
	}
	_, err := r.primary.SQL(ctx, "crm", "create table customers (id int primary key, name text, email text unique)",
		fmt.Sprintf("insert into customers select g, 'Name ' || g, md5(g::text) || '@example.org' from generate_series(1, %d) g", rows),
		"create materialized view emails as select email from customers", "vacuum analyze")
	if err != nil {
		return err
	}
	var branch, plain []float64
	if _, err := r.caughtUp(ctx); err != nil {
		return err
	}
	for i := range min(r.runs, 3) {
		began := time.Now()
		if _, err := r.create(ctx, fmt.Sprint("masked", i), "--dbname", "crm", "--init", file); err != nil {
			return err
		}
		branch = append(branch, time.Since(began).Seconds())
		if err := r.asleep(ctx); err != nil {
			return err
		}
	}
	if err := r.node.Stop(); err != nil { // it would compete with the baseline
		return err
	}
	for range branch {
		began := time.Now()
		if _, err := r.primary.SQL(ctx, "crm", script, "vacuum full customers", "refresh materialized view emails"); err != nil {
			return err
		}
		plain = append(plain, time.Since(began).Seconds())
	}
	ours, theirs := of("`branch create --init`", "s", branch...), of("the script, `VACUUM FULL` and `REFRESH` on a plain server", "s", plain...)
	r.report.compare("masking", "≤ 2×", ours.Median <= 2*theirs.Median,
		fmt.Sprintf("%d rows with two indexes and a materialized view, in a database without other tables", rows), ours, theirs)
	return r.node.StartAgain(ctx)
}
