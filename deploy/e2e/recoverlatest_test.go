package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/nodetest"
	"everpage/deploy/pgtest"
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
	if err := recovered.JSON(t.Context(), &result, "restore", filepath.Join(t.TempDir(), "new"), "--in-place"); err != nil {
		t.Fatal(err)
	}
	if result.LSN < end {
		t.Errorf("the restore ends at %s, but the archive at %s", result.LSN, end)
	}
	if err := drill.JSON(t.Context(), &result, "lsn"); err != nil || result.LSN < end {
		t.Errorf("the latest state of the read-only node is at %s, but the archive ends at %s: %v", result.LSN, end, err)
	}
}
