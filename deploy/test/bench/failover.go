package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/wal/retry"
)

// This file measures how long commits stop when a primary fails, under "everpage primary" and under Patroni.

const failoverRows = "create table rows as select i as id, repeat('x', 100) as pad from generate_series(1, 1000000) i"

// pair is two machines, either of which may run the primary.
type pair interface {
	url() string
	// awaitReady starts what does not run, waits until the other machine could take over, and returns the primary's.
	awaitReady(ctx context.Context) (*primarytest.Process, error)
}

// outage is a kind of failure. inject gets the primary's machine, and the process of a client's connection.
type outage struct {
	what   string
	aim    float64 // seconds
	inject func(machine *primarytest.Process, backend int) error
	end    func(machine *primarytest.Process) // waits until what was injected is over
}

var outages = []outage{
	{
		what: "after SIGTERM, with a spare", aim: 3,
		inject: func(machine *primarytest.Process, _ int) error {
			machine.Signal(syscall.SIGTERM)
			return nil
		},
		end: func(machine *primarytest.Process) { machine.ExitCode() },
	},
	{
		what: "after a crashed backend", aim: 3,
		inject: func(_ *primarytest.Process, backend int) error { return syscall.Kill(backend, syscall.SIGKILL) },
		end:    func(*primarytest.Process) {},
	},
	{
		what: "after a silent machine", aim: 13,
		inject: func(machine *primarytest.Process, _ int) error {
			machine.Freeze()
			return nil
		},
		end: (*primarytest.Process).Kill,
	},
}

func (b *bench) failover(ctx context.Context) error {
	var creations series
	var ours, theirs []series
	for run := range b.coldRuns() {
		err := b.withManaged(ctx, 3, "1GB", func(m *managedPair) (err error) {
			if err := creations.add(m.create(ctx)); err != nil || run > 0 {
				return err
			}
			ours, err = b.measureOutages(ctx, m)
			return err
		})
		if err != nil {
			return err
		}
	}
	err := b.withPatroni(ctx, func(p *patroniPair) (err error) {
		theirs, err = b.measureOutages(ctx, p)
		return err
	})
	if err != nil {
		return fmt.Errorf("patroni: %w", err)
	}
	created := of("Everpage", "s", creations...)
	b.report.add("first commit after `--create`", "≤ 10 s", created.Median <= 10,
		"from the start of `everpage primary --disk 1GB`, with three running nodes and an object store in a directory", created)
	note := "a client lists both hosts with `connect_timeout=2`, and gives up on a statement after a second. The database has a million rows. " +
		"Patroni has etcd, a synchronous standby and its default timeouts: its lock lasts 30 s, and ours 10 s. A silent machine has all its processes stopped"
	for i, o := range outages {
		our := of("Everpage", "s", ours[i]...)
		b.report.compare("next commit "+o.what, fmt.Sprintf("≤ %.0f s", o.aim), our.Median <= o.aim, note, our, of("Patroni", "s", theirs[i]...))
		note = ""
	}
	return nil
}

func (b *bench) measureOutages(ctx context.Context, p pair) ([]series, error) {
	if _, err := p.awaitReady(ctx); err != nil {
		return nil, err
	}
	if _, err := pgtest.Query(ctx, p.url(), failoverRows); err != nil {
		return nil, err
	}
	seconds := make([]series, len(outages))
	for range b.coldRuns() {
		for i, o := range outages {
			if err := seconds[i].add(measureOutage(ctx, p, o)); err != nil {
				return nil, fmt.Errorf("%s: %w", o.what, err)
			}
			progress("failover: %s: %.2f s", o.what, seconds[i][len(seconds[i])-1])
		}
	}
	return seconds, nil
}

const insertRow = "insert into rows values (0)"

func measureOutage(ctx context.Context, p pair, o outage) (float64, error) {
	machine, err := p.awaitReady(ctx)
	if err != nil {
		return 0, err
	}
	conn, err := pgx.Connect(ctx, p.url())
	if err != nil {
		return 0, err
	}
	defer conn.Close(ctx)
	began := time.Now()
	if err := o.inject(machine, int(conn.PgConn().PID())); err != nil {
		return 0, err
	}
	for ctx.Err() == nil && execBriefly(ctx, conn, insertRow) == nil { // until the failure has reached the server
	}
	if err := commitSoon(ctx, p.url(), insertRow); err != nil {
		return 0, err
	}
	seconds := time.Since(began).Seconds()
	o.end(machine)
	return seconds, nil
}

func execBriefly(ctx context.Context, conn *pgx.Conn, sql string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := conn.Exec(ctx, sql)
	return err
}

// commitSoon connects again and again until a statement succeeds.
func commitSoon(ctx context.Context, url, sql string) error {
	return repeatUntil(ctx, func(ctx context.Context) error {
		_, err := pgtest.Query(ctx, url, sql)
		return err
	})
}

// repeatUntil tries something for up to three minutes.
func repeatUntil(ctx context.Context, try func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Minute)
	defer cancel()
	for {
		err := try(ctx)
		if err == nil || retry.Sleep(ctx, 20*time.Millisecond) != nil {
			return err
		}
	}
}

// managedPair is two copies of "everpage primary", and their nodes.
type managedPair struct {
	cluster *servedCluster
	copies  []*primarytest.Copy
}

// withManaged starts the nodes, and no copy.
func (b *bench) withManaged(ctx context.Context, nodes int, disk string, run func(*managedPair) error) (err error) {
	dir := filepath.Join(b.work, "managed")
	m := &managedPair{}
	defer func() { err = errors.Join(err, m.close(), os.RemoveAll(dir)) }()
	m.cluster, err = b.serveCluster(ctx, filepath.Join(dir, "nodes"), nodes)
	if err != nil {
		return err
	}
	if err := m.addCopies(ctx, b.everpage, dir, "--server", m.cluster.addresses(), "--disk", disk); err != nil {
		return err
	}
	return run(m)
}

func (m *managedPair) addCopies(ctx context.Context, binary, dir string, args ...string) error {
	bin, err := pgtest.Fetch(ctx, int(pgtest.DefaultMajor))
	if err != nil {
		return err
	}
	for i := range 2 {
		address, err := freeAddress("127.0.0.1")
		if err != nil {
			return err
		}
		c, err := primarytest.New(primarytest.Config{
			Binary: binary, Dir: filepath.Join(dir, fmt.Sprint("copy", i)), Address: address, Args: append(slices.Clone(args), "--pg-bin", bin),
		})
		if err != nil {
			return err
		}
		m.copies = append(m.copies, c)
	}
	return nil
}

// freeAddress returns an address on a host, with a port that is free on this machine.
func freeAddress(host string) (string, error) {
	port, err := pgtest.HoldPort("127.0.0.1")
	if err != nil {
		return "", err
	}
	defer port.Release()
	return fmt.Sprint(host, ":", port.Number), nil
}

func (m *managedPair) close() (err error) {
	for _, c := range m.copies {
		err = errors.Join(err, c.KillMachine())
	}
	if m.cluster != nil {
		m.cluster.kill()
	}
	return err
}

func (m *managedPair) url() string { return primarytest.URL(m.copies...) }

// create returns the seconds until the first commit.
func (m *managedPair) create(ctx context.Context) (float64, error) {
	began := time.Now()
	if err := m.copies[0].Start(m.copies[0].CreateArgs()...); err != nil {
		return 0, err
	}
	err := commitSoon(ctx, m.url(), "create table first ()")
	return time.Since(began).Seconds(), err
}

func (m *managedPair) awaitReady(ctx context.Context) (holder *primarytest.Process, _ error) {
	for _, c := range m.copies {
		if !c.Running() {
			if err := errors.Join(c.KillMachine(), c.Start()); err != nil {
				return nil, err
			}
		}
	}
	err := repeatUntil(ctx, func(ctx context.Context) error {
		if err := retry.Sleep(ctx, time.Second); err != nil {
			return err
		}
		var status struct {
			Copies struct {
				Holder  struct{ Address string }
				Spares  []struct{ Problem string }
				Refusal string
			} `json:"managed_primary"`
		}
		if err := m.cluster.nodes[0].call(ctx, &status, "status"); err != nil {
			return err
		}
		i := slices.IndexFunc(m.copies, func(c *primarytest.Copy) bool { return c.Address == status.Copies.Holder.Address })
		if spares := status.Copies.Spares; i < 0 || len(spares) != 1 || spares[0].Problem != "" || status.Copies.Refusal != "" {
			return fmt.Errorf("no spare is ready: %+v", status.Copies)
		}
		holder = &m.copies[i].Process
		return nil
	})
	return holder, err
}
