//go:build long

package e2e

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"everpage/deploy/test/internal/ledger"
	"everpage/deploy/test/pgtest"
)

// Ten times in a row the primary is replaced, under load, by what was restored from a moment ago. Each copy is followed
// within seconds, without a base backup, and no acknowledged commit is missing on any branch.
func TestTenRestoresInPlace(t *testing.T) {
	ctx := t.Context()
	s := newPrimary(t)
	s.MustSQL(t, "postgres", "create table log (id bigint primary key, filler text)")
	n := newNode(t)
	attach(t, n, s)

	const rounds = 10
	var acked [rounds + 2]int // the newest id that was acknowledged on each branch
	newest := 0
	for round := uint32(1); round <= rounds; round++ {
		var commits ledger.Ledger
		base, dial, ended := newest, ledger.Dial(s.ConnString("postgres")), make(chan error, 1)
		insert := commits.Record(func(ctx context.Context, conn *pgx.Conn, c *ledger.Commit) error {
			_, err := conn.Exec(ctx, "insert into log values ($1, repeat('x', 500))", base+c.ID)
			return err
		})
		go func() { ended <- ledger.Session(ctx, dial, 0, insert) }() // until the server stops
		eventually(t, "the load is under way", func() (bool, string) { return commits.Len() > 200, "" })
		// All that is acknowledged now, and nothing of what the load adds later, is in the copy: the LSN lies between.
		before := base + commits.Len()
		at := flushed(t, s)
		eventually(t, "the load goes on", func() (bool, string) { return base+commits.Len() > before+200, "" })
		waitReadable(t, n, at)
		dir := filepath.Join(t.TempDir(), fmt.Sprint("copy", round))
		n.Must(t, "restore", dir, "--in-place", "--lsn", at.String(), "--quiet")
		noError(t, s.Stop(ctx, pgtest.Fast)) // sends what it has
		<-ended
		acked[round] = base + commits.Len()
		s = inPlace(t, s, dir)
		began := time.Now()
		end := flushed(t, s)
		onBranch(t, n, round+1, round+1)
		waitReadable(t, n, end)
		if took := time.Since(began); took > 20*time.Second {
			t.Errorf("copy %d was followed after %s", round, took)
		}
		newest = newestID(t, s)
		if newest < before {
			t.Errorf("copy %d ends with row %d, %d was acknowledged before its LSN", round, newest, before)
		}
		t.Logf("copy %d: %s, row %d of %d, followed after %s", round, at, newest, acked[round], time.Since(began))
	}

	var v branches
	noError(t, n.JSON(ctx, &v, "info"))
	if len(v.Branches) != rounds+1 {
		t.Errorf("there are %d branches, want %d", len(v.Branches), rounds+1)
	}
	for _, b := range v.Branches {
		if (b.Number > 1 && b.Parent != b.Number-1) || len(b.Holes) > 0 {
			t.Errorf("branch %+v does not go on from the one before", b)
		}
		if b.Number > rounds {
			continue
		}
		dir := filepath.Join(t.TempDir(), fmt.Sprint("branch", b.Number))
		n.Must(t, "restore", dir, "--branch", fmt.Sprint(b.Number), "--quiet")
		copied := restoredServer(t, dir)
		if newest := newestID(t, copied); newest < acked[b.Number] {
			t.Errorf("lineage %d ends with row %d, %d was acknowledged", b.Number, newest, acked[b.Number])
		}
		if err := copied.Close(); err != nil {
			t.Error(err)
		}
	}
	compareStopped(t, n, s)
}

// newestID is the last row, of which all before must be there.
func newestID(t *testing.T, s *pgtest.Server) int {
	t.Helper()
	var newest, count int
	row := s.MustSQL(t, "postgres", "select coalesce(max(id), 0), count(*) from log")[0]
	if _, err := fmt.Sscan(row[0]+" "+row[1], &newest, &count); err != nil || newest != count {
		t.Errorf("%d rows up to %d: %v", count, newest, err)
	}
	return newest
}
