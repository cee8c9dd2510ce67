package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/primarytest"
	"everpage/wal/retry"
)

// This file injects a failure into a primary, and measures the time until the next commit.

const (
	outageLimit     = 90 * time.Second
	attemptInterval = 100 * time.Millisecond
	attemptLimit    = time.Second
)

var errStillDown = errors.New("no commit within the limit")

// outage is a kind of failure.
type outage struct {
	what        string
	note        string
	aim         float64 // seconds
	shortestAim float64 // at the shortest settings

	// isDelayed means that the server may commit after inject has returned, until it ends its sessions.
	isDelayed bool
	// inject gets the primary's machine, and the process of an idle session. end removes what remains of the failure.
	inject func(machine *primarytest.Process, backend int) (end func(), _ error)
}

var outages = []outage{
	{
		what: "SIGTERM", aim: 1.5, shortestAim: 1.5, isDelayed: true, inject: terminate,
		note: "the signal goes to `everpage primary` or to Patroni, and the other machine takes over",
	},
	{
		what: "a killed backend", aim: 2, shortestAim: 2, isDelayed: true, inject: killBackend,
		note: "Patroni's server recovers in place, and its commits wait until the standby has connected again, or Patroni has dropped it",
	},
	{
		what: "a silent machine", aim: 12, shortestAim: 4, inject: silence,
		note: "all processes of the primary's machine get SIGSTOP. No node and no member of etcd is among them",
	},
	{
		what: "a hung server", aim: 35, shortestAim: 35, inject: hangPostmaster,
		note: "only the postmaster gets SIGSTOP. Open sessions go on, also that by which Patroni checks the server, but no new one begins",
	},
}

func terminate(machine *primarytest.Process, _ int) (func(), error) {
	machine.Signal(syscall.SIGTERM)
	return func() { machine.ExitCode() }, nil
}

func killBackend(_ *primarytest.Process, backend int) (func(), error) {
	return func() {}, syscall.Kill(backend, syscall.SIGKILL)
}

func silence(machine *primarytest.Process, _ int) (func(), error) {
	machine.Freeze()
	return machine.Kill, nil
}

func hangPostmaster(_ *primarytest.Process, backend int) (func(), error) {
	parent, err := procValue(fmt.Sprintf("/proc/%d/status", backend), "PPid:")
	if err != nil {
		return nil, err
	}
	postmaster, err := os.FindProcess(int(parent))
	if err != nil {
		return nil, err
	}
	resume := func() { _ = postmaster.Signal(syscall.SIGCONT) } // it may have been killed
	return resume, postmaster.Signal(syscall.SIGSTOP)
}

// committer is a client that remembers which of its commits were acknowledged.
type committer struct {
	url          string
	acknowledged ledger.Ledger
}

// measure returns the seconds from a failure to the next commit, or errStillDown.
func (c *committer) measure(ctx context.Context, machine *primarytest.Process, o outage) (float64, error) {
	idle, err := pgx.Connect(ctx, c.url)
	if err != nil {
		return 0, err
	}
	defer idle.Close(ctx)
	backend := int(idle.PgConn().PID())
	if !slices.Contains(machine.Processes(""), backend) {
		return 0, errors.New("the primary has moved before the failure")
	}
	sessionEnded, stopSession, err := c.startSession(ctx)
	if err != nil {
		return 0, err
	}
	defer stopSession()

	began := time.Now()
	end, err := o.inject(machine, backend)
	if err != nil {
		return 0, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, outageLimit, errStillDown)
	defer cancel()
	if o.isDelayed {
		select {
		case <-sessionEnded:
		case <-ctx.Done():
			return 0, errors.New("the server has not ended its sessions")
		}
	}
	defer end()
	committed, err := c.nextCommit(ctx)
	if err != nil {
		return 0, err
	}
	return committed.Sub(began).Seconds(), nil
}

// startSession commits on one connection until that fails, so that a failure follows recent commits.
func (c *committer) startSession(ctx context.Context) (ended <-chan struct{}, stop func(), _ error) {
	conn, err := pgx.Connect(ctx, c.url)
	if err != nil {
		return nil, nil, err
	}
	for range 20 {
		if err := c.commit(ctx, conn); err != nil {
			return nil, nil, errors.Join(err, conn.Close(ctx))
		}
	}
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer conn.Close(ctx)
		for c.commit(ctx, conn) == nil {
			time.Sleep(20 * time.Millisecond)
		}
	}()
	stop = func() {
		cancel()
		<-done
	}
	return done, stop, nil
}

// nextCommit returns when the first commit on a new connection was acknowledged. Its attempts overlap, so that the
// result does not depend on how long a client waits for a server that does not answer.
func (c *committer) nextCommit(ctx context.Context) (time.Time, error) {
	var attempts sync.WaitGroup
	defer attempts.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	committed := make(chan time.Time, 1)
	attempt := func() {
		if c.connectAndCommit(ctx) != nil {
			return
		}
		select {
		case committed <- time.Now():
		default:
		}
	}
	for {
		attempts.Go(attempt)
		select {
		case at := <-committed:
			return at, nil
		case <-ctx.Done():
			return time.Time{}, context.Cause(ctx)
		case <-time.After(attemptInterval):
		}
	}
}

func (c *committer) connectAndCommit(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, attemptLimit)
	defer cancel()
	conn, err := pgx.Connect(ctx, c.url)
	if err != nil {
		return err
	}
	defer conn.Close(ctx)
	return c.commit(ctx, conn)
}

func (c *committer) commit(ctx context.Context, conn *pgx.Conn) error {
	return c.acknowledged.Record(ledger.Insert)(ctx, conn)
}

// verify fails if the database lacks an acknowledged commit.
func (c *committer) verify(ctx context.Context) error {
	commits := c.acknowledged.Commits()
	var rows ledger.Rows
	err := repeatUntil(ctx, func(ctx context.Context) (err error) {
		rows, err = ledger.Read(ctx, c.url, ledger.SelectRows)
		return err
	})
	if err != nil {
		return err
	}
	if lost := rows.Missing(commits); len(lost) > 0 {
		return fmt.Errorf("%d of %d acknowledged commits are lost: %v", len(lost), len(commits), lost)
	}
	return nil
}

const insertRow = "insert into rows values (0)"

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
