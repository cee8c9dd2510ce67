package ledger

import (
	"context"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/pgtest"
	"everpage/wal/retry"
)

// Step is the work that a client repeats.
type Step func(ctx context.Context, conn *pgx.Conn) error

// Dialer opens a client's connection.
type Dialer func(ctx context.Context) (*pgx.Conn, error)

// Dial returns a Dialer for a connection string, which may also set run-time parameters.
func Dial(conninfo string) Dialer {
	return func(ctx context.Context) (*pgx.Conn, error) { return pgx.Connect(ctx, conninfo) }
}

// Session repeats step on one connection, pausing after each, and returns the first error.
func Session(ctx context.Context, dial Dialer, pause time.Duration, step Step) error {
	conn, err := dial(ctx)
	if err != nil {
		return err
	}
	defer conn.Close(context.WithoutCancel(ctx))
	for err == nil {
		if err = step(ctx, conn); err == nil {
			err = retry.Sleep(ctx, pause)
		}
	}
	return err
}

// Clients is a group of background clients. They expect faults, and reconnect after any error.
type Clients struct {
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// NewClients returns an empty group. The caller must Stop it.
func NewClients(ctx context.Context) *Clients {
	ctx, cancel := context.WithCancel(ctx)
	return &Clients{ctx: ctx, cancel: cancel}
}

// Go adds a client that runs one Session after another.
func (c *Clients) Go(dial Dialer, pause time.Duration, step Step) {
	c.repeat(func() { _ = Session(c.ctx, dial, pause, step) })
}

// Pgbench adds two pgbench clients.
func (c *Clients) Pgbench(s *pgtest.Server, args ...string) {
	c.repeat(func() { _, _ = s.Pgbench(c.ctx, append([]string{"-n", "-c", "2", "-T", "600"}, args...)...) })
}

func (c *Clients) repeat(client func()) {
	c.running.Go(func() {
		for client(); retry.Sleep(c.ctx, 50*time.Millisecond) == nil; {
			client()
		}
	})
}

// Stop interrupts the clients and waits for them. It may be called more than once.
func (c *Clients) Stop() {
	c.cancel()
	c.running.Wait()
}
