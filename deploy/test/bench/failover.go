package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"path/filepath"
	"sync"
	"time"

	"everpage/deploy/test/haproxytest"
	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/pageapi"
	"everpage/wal/retry"
)

// This file compares how long commits through HAProxy stop when a primary fails, under Everpage and under Patroni.

const (
	failoverRows = "create table rows as select i as id, repeat('x', 100) as pad from generate_series(1, 1000000) i"

	// headStart is how long a failure has the machine to itself. Those that last longer consist mostly of waiting.
	headStart = 6 * time.Second
)

const failoverMethod = "In all these rows, two machines stand behind `deploy/haproxy/haproxy.cfg`, and the database has a million rows. " +
	"Everpage has three nodes. Patroni %s has three members of etcd and `synchronous_mode`, so it commits without a standby after a failover. " +
	"A client tries to commit on a new connection every %d ms, with SCRAM and without TLS. After each failure, all acknowledged commits must exist. " +
	"By default, Everpage's lock lasts 10 s, and Patroni's 30 s. The shortest settings are `--failover-after %s`, and Patroni's documented " +
	"minimums `ttl: 20`, `loop_wait: 1` and `retry_timeout: 3`, with `wal_retrieve_retry_interval = 100ms`. " +
	"The four pairs run at the same time, and fail in turn: each when the one before commits again, or after %.0f s"

// pair is two machines, either of which may run the primary.
type pair interface {
	machines() []haproxytest.Machine
	// awaitReady starts what does not run, waits until the other machine could take over, and returns the primary's.
	awaitReady(ctx context.Context) (*primarytest.Process, error)
}

// contender is a pair behind an HAProxy of its own.
type contender struct {
	name    string
	pair    pair
	client  committer
	primary *primarytest.Process
	times   map[string]outageTimes // by outage
}

// outageTimes are the repetitions of one outage.
type outageTimes struct {
	seconds series
	unended int // reached outageLimit
}

func (t outageTimes) summary(name string) measured {
	if t.unended == 0 {
		return of(name, "s", t.seconds...)
	}
	text := fmt.Sprintf("none within %.0f s", outageLimit.Seconds())
	if len(t.seconds) > 0 {
		text += fmt.Sprintf(" in %d of %d runs, otherwise %s", t.unended, t.unended+len(t.seconds), of(name, "s", t.seconds...))
	}
	return measured{Name: name, Unit: "s", Instead: text}
}

// failover needs root, and installs Debian's Patroni, etcd and HAProxy. Before each kind of failure, all pairs must be
// able to fail over. A random pause then varies the point in Patroni's cycle.
func (b *bench) failover(ctx context.Context) (err error) {
	if err := installBaseline(ctx); err != nil {
		return err
	}
	if err := b.creation(ctx); err != nil {
		return err
	}
	dir := filepath.Join(b.work, "failover")
	ours, ourShortest := &managedPair{}, &managedPair{}
	theirs := &patroniPair{dir: filepath.Join(dir, "patroni"), settings: patroniDefaults}
	theirShortest := &patroniPair{dir: filepath.Join(dir, "patroni-shortest"), settings: patroniShortest}
	defer func() {
		theirs.kill()
		theirShortest.kill()
		err = errors.Join(err, ours.close(), ourShortest.close(), os.RemoveAll(dir))
	}()
	if err := b.createManaged(ctx, ours, filepath.Join(dir, "everpage")); err != nil {
		return err
	}
	err = b.createManaged(ctx, ourShortest, filepath.Join(dir, "everpage-shortest"), "--failover-after", pageapi.MinLockPeriod.String())
	if err != nil {
		return err
	}
	for _, p := range []*patroniPair{theirs, theirShortest} {
		if err := p.prepare(ctx); err != nil {
			return fmt.Errorf("patroni: %w", err)
		}
	}
	all := []*contender{
		{name: "Everpage", pair: ours},
		{name: "Everpage, shortest", pair: ourShortest},
		{name: "Patroni", pair: theirs},
		{name: "Patroni, shortest", pair: theirShortest},
	}
	for i, c := range all {
		c.times = map[string]outageTimes{}
		stop, err := c.startProxy(ctx, filepath.Join(dir, fmt.Sprint("haproxy", i)))
		if err != nil {
			return err
		}
		defer stop()
	}
	if err := b.measureOutages(ctx, all); err != nil {
		return err
	}
	return b.reportOutages(ctx, all[:2], all[2:])
}

// creation measures how soon a new database commits.
func (b *bench) creation(ctx context.Context) error {
	var seconds series
	for range b.coldRuns() {
		err := b.withManaged(ctx, 3, "1GB", func(m *managedPair) error { return seconds.add(m.create(ctx)) })
		if err != nil {
			return err
		}
	}
	created := of("Everpage", "s", seconds...)
	b.report.add("first commit after `--create`", "≤ 10 s", created.Median <= 10,
		"from the start of `everpage primary --disk 1GB`, with three running nodes and an object store in a directory", created)
	return nil
}

func (b *bench) createManaged(ctx context.Context, m *managedPair, dir string, args ...string) error {
	if err := m.prepare(ctx, b, dir, 3, append(args, "--disk", "1GB")...); err != nil {
		return err
	}
	_, err := m.create(ctx)
	return err
}

func (b *bench) measureOutages(ctx context.Context, all []*contender) error {
	if err := awaitAll(ctx, all); err != nil {
		return err
	}
	for _, c := range all {
		if err := c.fill(ctx); err != nil {
			return fmt.Errorf("%s: %w", c.name, err)
		}
	}
	random := rand.New(rand.NewPCG(uint64(b.seed), 0))
	for range b.coldRuns() {
		for _, o := range outages {
			if err := awaitAll(ctx, all); err != nil {
				return err
			}
			settle()
			// Without this pause, the failure would always come at the same point of Patroni's cycle.
			pause := time.Duration(random.Int64N(int64(patroniLoopWait)))
			if err := retry.Sleep(ctx, pause); err != nil {
				return err
			}
			if err := injectInTurn(ctx, all, o); err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitAll waits until all pairs could fail over. Nothing is measured meanwhile, since a restart is much work.
func awaitAll(ctx context.Context, all []*contender) error {
	errs := make([]error, len(all))
	var running sync.WaitGroup
	for i, c := range all {
		running.Go(func() {
			if err := c.awaitReady(ctx); err != nil {
				errs[i] = fmt.Errorf("%s: %w", c.name, err)
			}
		})
	}
	running.Wait()
	return errors.Join(errs...)
}

// injectInTurn begins each failure when the one before has ended, or has had its head start.
func injectInTurn(ctx context.Context, all []*contender, o outage) error {
	errs := make([]error, len(all))
	var running sync.WaitGroup
	for i, c := range all {
		done := make(chan struct{})
		running.Go(func() {
			defer close(done)
			if err := c.measure(ctx, o); err != nil {
				errs[i] = fmt.Errorf("%s, after %s: %w", c.name, o.what, err)
			}
		})
		select {
		case <-done:
		case <-time.After(headStart):
		}
	}
	running.Wait()
	return errors.Join(errs...)
}

func (c *contender) startProxy(ctx context.Context, dir string) (stop func(), _ error) {
	if err := os.Mkdir(dir, 0o755); err != nil {
		return nil, err
	}
	proxy, err := haproxytest.Start(ctx, dir, c.pair.machines()...)
	if err != nil {
		return nil, err
	}
	c.client.url = loginURL(proxy.Address)
	return proxy.Stop, nil
}

// loginURL is the same for Everpage and for Patroni.
func loginURL(address string) string {
	u := url.URL{Scheme: "postgresql", User: url.UserPassword("postgres", primarytest.Password), Host: address, Path: "/postgres"}
	u.RawQuery = "connect_timeout=2&sslmode=disable"
	return u.String()
}

func (c *contender) awaitReady(ctx context.Context) (err error) {
	c.primary, err = c.pair.awaitReady(ctx)
	if err != nil {
		return err
	}
	return commitSoon(ctx, c.client.url, "select 1") // until HAProxy has found it
}

// fill creates the tables. Its checkpoint keeps their WAL out of a crash recovery.
func (c *contender) fill(ctx context.Context) error {
	for _, sql := range []string{failoverRows, ledger.CreateTable, "vacuum analyze", "checkpoint"} {
		if _, err := pgtest.Query(ctx, c.client.url, sql); err != nil {
			return err
		}
	}
	return nil
}

func (c *contender) measure(ctx context.Context, o outage) error {
	times := c.times[o.what]
	seconds, err := c.client.measure(ctx, c.primary, o)
	switch {
	case errors.Is(err, errStillDown):
		times.unended++
		progress("failover: %s, after %s: %v", c.name, o.what, err)
	case err != nil:
		return err
	default:
		times.seconds = append(times.seconds, seconds)
		progress("failover: %s, after %s: %.2f s", c.name, o.what, seconds)
	}
	c.times[o.what] = times
	return c.client.verify(ctx)
}

// reportOutages gets the contenders at their defaults, and at their shortest settings.
func (b *bench) reportOutages(ctx context.Context, ours, theirs []*contender) error {
	release, err := patroniRelease(ctx)
	if err != nil {
		return err
	}
	method := fmt.Sprintf(failoverMethod, release, attemptInterval.Milliseconds(), pageapi.MinLockPeriod, headStart.Seconds())
	for n, o := range outages {
		for i, aim := range []float64{o.aim, o.shortestAim} {
			what := "next commit after " + o.what
			note := o.note
			if n == 0 {
				note += ". " + method
			}
			if i == 1 {
				what += ": shortest settings"
				note = ""
			}
			our := ours[i].times[o.what].summary("Everpage")
			their := theirs[i].times[o.what].summary("Patroni")
			met := our.Instead == "" && our.Median <= aim
			b.report.compare(what, fmt.Sprintf("≤ %g s", aim), met, note, our, their)
		}
	}
	return nil
}
