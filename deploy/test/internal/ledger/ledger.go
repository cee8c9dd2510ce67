// Package ledger runs the clients of tests that inject faults, records the commits that were acknowledged to them, and
// checks that a server or a node has those commits. A transaction that returned an error may or may not have committed,
// so it is not recorded.
package ledger

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/wal/pg"
)

// Commit is an acknowledged transaction.
type Commit struct {
	ID            int    // identifies its row; each attempt gets the next ID, starting at 1
	Receipt       string // a value that the server chose and the row must still have, usually xmin
	Before, After pg.LSN // enclose the commit record; set only by InsertWithLSNs
}

// Transaction commits a row for c.ID and fills in the rest of c.
type Transaction func(ctx context.Context, conn *pgx.Conn, c *Commit) error

// Ledger is a list of acknowledged commits. The zero value is empty, and safe for concurrent use.
type Ledger struct {
	lastID atomic.Int64

	mu         sync.Mutex
	commits    []Commit
	gapStart   time.Time
	longestGap time.Duration
}

// Record returns a step that runs tx with a new ID, and records the commit if tx succeeds.
func (l *Ledger) Record(tx Transaction) Step {
	return func(ctx context.Context, conn *pgx.Conn) error {
		c := Commit{ID: int(l.lastID.Add(1))}
		if err := tx(ctx, conn, &c); err != nil {
			return err
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		if !l.gapStart.IsZero() {
			l.longestGap = max(l.longestGap, time.Since(l.gapStart))
		}
		l.commits, l.gapStart = append(l.commits, c), time.Now()
		return nil
	}
}

// Commits returns the commits so far, oldest first. The caller must not modify them.
func (l *Ledger) Commits() []Commit {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clip(l.commits)
}

// Len returns the number of commits.
func (l *Ledger) Len() int { return len(l.Commits()) }

// DropLast forgets the last n commits, as a failover to a lagging standby does. Their IDs are not reused.
func (l *Ledger) DropLast(n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.commits = slices.Clip(l.commits[:len(l.commits)-n]) // appends must not overwrite what Commits has returned
}

// ResetGap returns the longest wait for a commit since the previous call, and restarts the measurement.
func (l *Ledger) ResetGap() (longest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	longest, l.longestGap, l.gapStart = l.longestGap, 0, time.Now()
	return longest
}

// Statements for the table that Insert writes to.
const (
	CreateTable = "create table acks (id int primary key, mark text)"
	SelectRows  = "select id, xmin from acks"           // for Read
	SelectPath  = "select pg_relation_filepath('acks')" // for ReadPages
)

// markFormat identifies a row in a raw page. It holds the ID twice.
const markFormat = "<ack %08d of %08d ack>"

// Insert is the Transaction of tests that need no table of their own.
func Insert(ctx context.Context, conn *pgx.Conn, c *Commit) error {
	// Scan returns when the server is ready for the next query, which is after the commit.
	mark := fmt.Sprintf(markFormat, c.ID, c.ID)
	return conn.QueryRow(ctx, "insert into acks values ($1, $2) returning xmin::text", c.ID, mark).Scan(&c.Receipt)
}

// InsertWithLSNs is Insert for commits that will be passed to Rows.CheckAt.
func InsertWithLSNs(ctx context.Context, conn *pgx.Conn, c *Commit) error {
	const insertLSN = "select (pg_current_wal_insert_lsn() - '0/0')::bigint"
	if err := conn.QueryRow(ctx, insertLSN).Scan((*uint64)(&c.Before)); err != nil {
		return err
	}
	if err := Insert(ctx, conn, c); err != nil {
		return err
	}
	return conn.QueryRow(ctx, insertLSN).Scan((*uint64)(&c.After))
}
