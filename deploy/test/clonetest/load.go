package clonetest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
)

// load is two clients whose connections and statements are timed. One writes to the ledger, and the other runs
// pgbench's transaction.
type load struct {
	clients *ledger.Clients

	mu      sync.Mutex
	longest time.Duration // of any statement
	hung    error
}

func startLoad(ctx context.Context, uri string, acked *ledger.Ledger, seed uint64) *load {
	l, random := &load{clients: ledger.NewClients(ctx)}, rand.New(rand.NewPCG(seed, 0))
	l.start(uri, "insert", acked.Record(ledger.Insert))
	l.start(uri, "pgbench's transaction", func(ctx context.Context, conn *pgx.Conn) error {
		account, teller, branch, delta := 1+random.IntN(200_000), 1+random.IntN(20), 1+random.IntN(2), random.IntN(10_000)-5000
		_, err := conn.Exec(ctx, fmt.Sprintf(`begin;
			update pgbench_accounts set abalance = abalance + %[4]d where aid = %[1]d; update pgbench_tellers set tbalance = tbalance + %[4]d where tid = %[2]d;
			update pgbench_branches set bbalance = bbalance + %[4]d where bid = %[3]d;
			insert into pgbench_history values (%[2]d, %[3]d, %[1]d, %[4]d, now()); commit`, account, teller, branch, delta))
		return err
	})
	return l
}

func (l *load) start(uri, what string, step ledger.Step) {
	dial := func(ctx context.Context) (*pgx.Conn, error) {
		defer l.took("connect", time.Now())
		ctx, cancel := context.WithTimeout(ctx, 2*endsWithin)
		defer cancel()
		return pgx.Connect(ctx, uri)
	}
	l.clients.Go(dial, 0, func(ctx context.Context, conn *pgx.Conn) error {
		defer l.took(what, time.Now())
		ctx, cancel := context.WithTimeout(ctx, 2*endsWithin)
		defer cancel()
		return step(ctx, conn)
	})
}

// took takes note of how long something took.
func (l *load) took(what string, began time.Time) {
	took := time.Since(began)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.longest = max(l.longest, took)
	if took > endsWithin && l.hung == nil {
		l.hung = fmt.Errorf("a statement took %s, more than %s: %s", took, endsWithin, what)
	}
}

// end ends the clients. It returns an error if a statement hung.
func (l *load) end() error {
	l.clients.Stop()
	return l.hung
}

// query is pgtest.Query, which hangs no longer than a statement may.
func query(ctx context.Context, uri, sql string) (value string, err error) {
	ctx, cancel := context.WithTimeout(ctx, 2*endsWithin)
	defer cancel()
	return pgtest.Query(ctx, uri, sql)
}

// kill9 kills a process that may have ended.
func kill9(pid int) error {
	if err := syscall.Kill(pid, syscall.SIGKILL); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

// eventually waits up to a minute until try finds no error.
func eventually(what string, try func() error) error {
	for end := time.Now().Add(time.Minute); ; time.Sleep(20 * time.Millisecond) {
		err := try()
		if err == nil {
			return nil
		}
		if time.Now().After(end) {
			return fmt.Errorf("a minute was not enough until %s: %w", what, err)
		}
	}
}
