package e2e

import (
	"os"
	"path/filepath"
	"testing"

	"everpage/deploy/test/pgtest"
)

// --replace refuses a running server, and one that is ahead of the nodes. It replaces one that was killed, and keeps its files.
func TestRestoreReplacesAStoppedServer_Slow(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	n, s := newNode(t), newPrimary(t)
	s.MustSQL(t, "postgres", "create table log as select generate_series(1, 100) i")
	attach(t, n, s)
	caughtUp(t, n, s)
	replace := []string{"restore", s.DataDir(), "--in-place", "--replace", "--quiet"}
	refused(t, n, 1, []string{"a server is running", "stop it first"}, replace...)

	noError(t, n.Stop())
	s.MustSQL(t, "postgres", "insert into log values (101)")
	noError(t, s.Stop(ctx, pgtest.Fast))
	noError(t, n.StartAgain(ctx))
	refused(t, n, 1, []string{"the nodes have received it only up to", "--lsn"}, replace...)

	var result struct{ Kept string }
	noError(t, s.StartAgain(ctx))
	caughtUp(t, n, s)
	noError(t, s.Kill9(ctx))
	noError(t, n.JSON(ctx, &result, replace...))
	killed := result.Kept
	noError(t, s.StartAgain(ctx))
	onBranch(t, n, 2, 2)
	s.MustSQL(t, "postgres", "insert into log values (102)")
	caughtUp(t, n, s)

	noError(t, s.Stop(ctx, pgtest.Fast)) // the node receives the last checkpoint
	noError(t, n.JSON(ctx, &result, replace...))
	noError(t, s.StartAgain(ctx))
	want(t, s.URI("postgres"), countLog, "102")
	onBranch(t, n, 3, 3)

	_, err := os.Stat(filepath.Join(killed, "postmaster.pid"))
	noError(t, err)
	want(t, restoredServer(t, result.Kept).URI("postgres"), countLog, "102")
}
