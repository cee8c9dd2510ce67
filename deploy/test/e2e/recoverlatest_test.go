package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// archivedAll waits until the object store has all WAL of a primary, and returns its end.
func archivedAll(t *testing.T, n *nodetest.Node, s *pgtest.Server) pg.LSN {
	t.Helper()
	end := caughtUp(t, n, s)
	eventually(t, "the WAL is archived", func() (bool, string) {
		l := backupList(t, n)
		return l.Archive.End >= end, fmt.Sprintf("%+v", l.Archive)
	})
	return end
}

func TestRestoreRightAfterRecovery_Slow(t *testing.T) {
	t.Parallel()
	args := []string{"--store", "file://" + t.TempDir(), "--archive-every", "200ms", "--backup-every", "1h", "--shards", "2"}
	s, n := newPrimary(t), newNode(t, args...)
	attach(t, n, s)
	n.Must(t, "backup", "now")
	drill := newNode(t, append(args, "--recover", "--read-only")...) // only the archive has the later WAL for it
	s.MustSQL(t, "postgres", "create table scratch as select generate_series(1, 1000000)", "drop table scratch")
	end := archivedAll(t, n, s)
	n.Kill9()
	s.Close()

	recovered := newNode(t, append(args, "--recover")...)
	var result struct{ LSN pg.LSN }
	noError(t, recovered.JSON(t.Context(), &result, "restore", filepath.Join(t.TempDir(), "new"), "--in-place"))
	if result.LSN < end {
		t.Errorf("the restore ends at %s, but the archive at %s", result.LSN, end)
	}
	if err := drill.JSON(t.Context(), &result, "lsn"); err != nil || result.LSN < end {
		t.Errorf("the latest state of the read-only node is at %s, but the archive ends at %s: %v", result.LSN, end, err)
	}
}

// refusesLatest checks that a restore needs a target, and that the suggested one works.
func refusesLatest(t *testing.T, n *nodetest.Node, reason string) {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "data")
	r := n.Run(t.Context(), "restore", dir, "--timeout", "1s")
	suggested := regexp.MustCompile(`choose LSN (\S+)`).FindStringSubmatch(r.Stderr)
	if r.Code != 5 || !strings.Contains(r.Stderr, reason) || suggested == nil {
		t.Fatalf("the restore exits with %d: %s", r.Code, r.Stderr)
	}
	n.Must(t, "restore", dir, "--lsn", suggested[1])
}

func TestLatestStateIsRefusedIfTheArchiveMayHaveMore_Slow(t *testing.T) {
	t.Parallel()
	objects := t.TempDir()
	args := []string{"--store", "file://" + objects, "--archive-every", "200ms", "--shards", "2"}
	s := newPrimary(t)
	owner := newNode(t, args...)
	attach(t, owner, s)
	owner.Must(t, "backup", "now")
	drill := newNode(t, append(args, "--recover", "--read-only")...)
	restored(t, drill)

	noError(t, s.Stop(t.Context(), pgtest.Immediate))
	noError(t, s.MakeStandby())
	noError(t, s.StartAgain(t.Context()))
	s.MustSQL(t, "postgres", "select pg_promote()", "create table after_failover ()")
	archivedAll(t, owner, s)
	refusesLatest(t, drill, "the archive continues on timeline 2")

	// A node that starts without the object store cannot know whether its disk was set back.
	owner.Kill9()
	s.Close()
	noError(t, os.Rename(objects, objects+".away"))
	noError(t, owner.StartAgain(t.Context()))
	refusesLatest(t, owner, "the object store could not be checked")
}
