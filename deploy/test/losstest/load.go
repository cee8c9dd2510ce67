package losstest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/restoretest"
	"everpage/wal/pg"
)

func (x *run) startLoad(ctx context.Context) error {
	if _, err := x.primary.SQL(ctx, "bench", ledger.CreateTable); err != nil {
		return err
	}
	x.load = ledger.NewClients(ctx)
	x.load.Pgbench(x.primary, "-R", "80", "bench")
	for range 2 {
		x.load.Go(ledger.Dial(x.primary.ConnString("bench")), 20*time.Millisecond, x.ledger.Record(ledger.InsertWithLSNs))
	}
	return nil
}

// commits restores at the end of what the primary has written and looks for every commit that a client saw by now.
func (x *run) commits(ctx context.Context) error {
	end, err := x.caughtUp(ctx)
	if err != nil {
		return err
	}
	return x.commitsAt(ctx, end)
}

// commitsAt restores at an LSN and looks for every commit that a client saw: it is there, if it was returned by then, and is not, if it began later.
func (x *run) commitsAt(ctx context.Context, at pg.LSN) (err error) {
	seen := x.ledger.Commits()
	dir := filepath.Join(x.o.Dir, "commits")
	data := filepath.Join(dir, "data")
	if r := x.cluster.Nodes[0].Run(ctx, "restore", data, "--lsn", at.String(), "--quiet"); r.Code != 0 {
		return fmt.Errorf("restore at %s: %s", at, r.Stderr)
	}
	s, err := pgtest.Open(ctx, data, pgtest.Config{Major: x.primary.Major(), Dir: filepath.Join(dir, "server")})
	if err != nil {
		return err
	}
	defer func() {
		if closed := s.Close(); err == nil {
			err = closed
		}
		if err == nil {
			err = os.RemoveAll(dir)
		}
	}()
	rows, err := ledger.Read(ctx, s.ConnString("bench"), ledger.SelectRows)
	if err != nil {
		return err
	}
	if err := rows.CheckAt(at, seen); err != nil {
		return err
	}
	lost := len(rows.Missing(seen))
	there := len(seen) - lost
	if _, err := restoretest.Balanced(ctx, s); err != nil {
		return err
	}
	x.r.Commits, x.r.LostCommits = max(x.r.Commits, there), lost
	x.o.Logf("at %s: %d commits that clients saw are there, %d are later", at, there, lost)
	return nil
}
