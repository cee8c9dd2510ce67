package main

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
)

// load is pgbench, and a client whose acknowledged commits must never be lost, since two nodes had them on disk.
type load struct {
	*ledger.Clients
	flushed atomic.Uint64 // the highest flush LSN that a node has reported to the primary
}

func (r *run) startLoad(ctx context.Context) {
	const pause = 50 * time.Millisecond
	dial := ledger.Dial(r.primary.ConnString("postgres"))
	r.load = &load{Clients: ledger.NewClients(ctx)}
	r.load.Pgbench(r.primary, "-R", "40")
	r.load.Go(dial, pause, r.load.sampleFlushed)
	if r.archives() {
		r.load.Go(dial, pause, fillWAL)
	}
	r.load.Go(dial, pause, r.ledger.Record(func(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
		// Time out in the client: if the server cancels the wait for the nodes, it reports success with a warning.
		ctx, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		return ledger.Insert(ctx, conn, c)
	}))
}

func (l *load) sampleFlushed(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	var at uint64
	err := conn.QueryRow(ctx, `select coalesce(max(flush_lsn) - '0/0', 0)::bigint
		from pg_stat_replication where application_name ~ '^node'`).Scan(&at)
	l.flushed.Store(max(l.flushed.Load(), at))
	return err
}

// lostCommits counts the acknowledged commits that are in no lineage. Those that a standby lacked at its promotion stay
// in the lineage that main left.
func (r *run) lostCommits(ctx context.Context) (int, error) {
	lost := r.ledger.Commits()
	for _, lineage := range append([]uint32{0}, r.left...) {
		rows, err := ledger.ReadPages(ctx, r.readers.client, r.acks, lineage)
		if err != nil {
			return 0, fmt.Errorf("lineage %d: %w", lineage, err)
		}
		lost = rows.Missing(lost)
	}
	return len(lost), nil
}
