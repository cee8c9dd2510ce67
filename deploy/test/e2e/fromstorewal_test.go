package e2e

import (
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/s3test"
)

func TestRestoreFromStoreStopsAtItsTarget_Slow(t *testing.T) {
	t.Parallel()
	bucket := s3test.NewFake(t, nil)
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Env: bucket.Env(),
		Args: []string{"--store", bucket.URL("b", "p"), "--shards", "2", "--archive-every", "200ms"}})
	s := newSmallSegmentPrimary(t)
	s.MustSQL(t, "postgres", "create table t as select 'a' v")
	attach(t, n, s)
	n.Must(t, "keep", "add", "uploaded")
	n.Must(t, "backup", "now")
	s.MustSQL(t, "postgres", randomTable("earlier", 20000))
	xid := s.MustSQL(t, "postgres", "insert into t values ('b') returning xmin")[0][0]
	moment := time.Now().Format("2006-01-02 15:04:05.000000-07:00")
	lsn := s.MustSQL(t, "postgres", "select pg_create_restore_point('replayed')")[0][0]
	s.MustSQL(t, "postgres", "insert into t values ('c')", randomTable("later", 60000), "insert into t values ('d')")
	last := s.MustSQL(t, "postgres", "select pg_walfile_name(pg_current_wal_lsn())")[0][0]
	archivedAll(t, n, s)
	n.Kill9()

	var fetchedLast atomic.Bool
	bucket.SetQuirk(func(_ http.ResponseWriter, r *http.Request) bool {
		if segmentOf(r.URL.Path) >= last {
			fetchedLast.Store(true)
		}
		return false
	})
	r := storeReader{t, bucket.URL("b", "p"), bucket.Env()}
	for target, values := range map[string]string{
		"--name=uploaded": "a", "--name=replayed": "a b", "--xid=" + xid: "a b", "--time=" + moment: "a b", "--lsn=" + lsn: "a b",
	} {
		r.restores(values, target, "--jobs", "2")
		if fetchedLast.Swap(false) {
			t.Errorf("the restore with %s has downloaded the end of the archive", target)
		}
	}
	r.restores("a b c d")
	if !fetchedLast.Load() {
		t.Error("the test does not notice downloads")
	}

	data, wal := filepath.Join(t.TempDir(), "copy"), t.TempDir()
	r.run(2, "contain each other", nil, "restore", data, "--waldir", filepath.Join(data, "wal"))
	r.run(0, "restored", nil, "restore", data, "--waldir", wal, "--name", "uploaded")
	if len(segmentsBelow(t, wal)) == 0 {
		t.Error("--waldir has no WAL")
	}
	r.refuses(1, "is not empty", "--waldir", wal)
}

// A time occurs again in WAL that no upload covers, many segments after its first occurrence.
func TestRestoreFromStoreKnowsOfALaterSetback_Slow(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	n := newNode(t, "--store", "file://"+dir, "--shards", "2", "--archive-every", "200ms")
	s := newSmallSegmentPrimary(t)
	attach(t, n, s)
	s.MustSQL(t, "postgres", "create table t as select 'a' v")
	moment := s.MustSQL(t, "postgres", "select now()")[0][0]
	s.MustSQL(t, "postgres", "insert into t values ('b')")
	n.Must(t, "backup", "now")
	s.MustSQL(t, "postgres", randomTable("later", 60000))
	noError(t, s.ShiftClock(t.Context(), -time.Hour))
	s.MustSQL(t, "postgres", "insert into t values ('c')")
	archivedAll(t, n, s)
	refused(t, n, 2, []string{"clock"}, "lsn", "--time", moment)
	eventually(t, "the root has the setback", func() (bool, string) {
		roots := objectFiles(t, filepath.Join(dir, "root"))
		root, err := os.ReadFile(roots[len(roots)-1])
		return err == nil && strings.Contains(string(root), "ClockSetback"), string(root)
	})
	n.Kill9()
	storeReader{t, "file://" + dir, nil}.refuses(2, "clock", "--time", moment)
}
