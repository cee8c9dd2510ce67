package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

func TestRecoveryOverDamagedObjects_Slow(t *testing.T) {
	t.Parallel()
	intact := t.TempDir()
	args := []string{"--archive-every", "200ms", "--backup-every", "1h", "--shards", "2"}
	s, n := newSmallSegmentPrimary(t), newNode(t, append(args, "--store", "file://"+intact)...)
	s.MustSQL(t, "postgres", "select pg_create_physical_replication_slot('keeps_wal', true)")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	baseLayers := objectFiles(t, filepath.Join(intact, "layers"))
	write := func(table string) pg.LSN {
		s.MustSQL(t, "postgres", "create table "+table+" as select generate_series(1, 50000) i")
		return archivedAll(t, n, s)
	}
	uploaded := write("uploaded")
	n.Must(t, "backup", "now")
	early, last := write("early"), write("last")
	digests := map[pg.LSN]uint64{}
	for _, at := range []pg.LSN{uploaded, early, last} {
		sum, _, err := n.Digest(t.Context(), at)
		noError(t, err)
		digests[at] = sum
	}
	n.Kill9()
	noError(t, s.Stop(t.Context(), pgtest.Fast))

	objects := func(kind string) []string { return objectFiles(t, filepath.Join(intact, kind)) }
	segment := func(at pg.LSN) []string {
		return slices.DeleteFunc(objects("wal"), func(path string) bool { return segmentOf(path) != fmt.Sprintf("%08X%016X", 1, uint64(at)>>20) })
	}
	// recovered damages some objects in a copy of the store, recovers from it, and compares the pages at an LSN.
	recovered := func(t *testing.T, damage func(*testing.T, ...string), paths []string, at pg.LSN) *nodetest.Node {
		dir := t.TempDir()
		noError(t, os.CopyFS(dir, os.DirFS(intact)))
		for _, path := range paths {
			damage(t, dir+strings.TrimPrefix(path, intact))
		}
		n := newNode(t, append(args, "--store", "file://"+dir, "--recover")...)
		n.Must(t, "lsn")
		compareDigests(t, n, map[pg.LSN]uint64{at: digests[at]})
		return n
	}
	whole := func(t *testing.T, n *nodetest.Node) {
		n.Must(t, "backup", "now")
		n.Must(t, "verify")
		n.Must(t, "gc")
	}
	lossNamed := func(t *testing.T, n *nodetest.Node) {
		diagnosed(t, n, "archive", "the recovery from the object store was incomplete")
		refused(t, n, 0, []string{"gap in the backup"}, "restore", filepath.Join(t.TempDir(), "copy"), "--in-place")
		refused(t, n, 1, []string{"nothing is deleted"}, "gc")
	}

	t.Run("manifests", func(t *testing.T) { whole(t, recovered(t, removeFiles, objects("manifests"), last)) })
	t.Run("delta layers", func(t *testing.T) {
		deltas := slices.DeleteFunc(objects("layers"), func(path string) bool { return slices.Contains(baseLayers, path) })
		whole(t, recovered(t, corruptFiles, deltas, last))
	})
	t.Run("all WAL", func(t *testing.T) { lossNamed(t, recovered(t, removeFiles, objects("wal"), uploaded)) })
	t.Run("accepted loss", func(t *testing.T) {
		n := recovered(t, corruptFiles, segment(early+1<<20), early)
		n.Must(t, "detach")
		attach(t, n, newSmallSegmentPrimary(t))
		n.Must(t, "backup", "now")
		refused(t, n, 6, nil, "verify")
		removeFiles(t, filepath.Join(n.Data(), "recovery-losses.json"))
		// A missing file is no consent to deleting the WAL beyond the gap.
		consent, second := filepath.Join(n.Data(), "recovery-losses.accepted"), "file://"+t.TempDir()
		refused(t, n, 6, []string{"how to accept the loss"}, "backup", "copy", second)
		if r := n.Run(t.Context(), "verify"); r.Code != 6 || !strings.Contains(r.Stdout+r.Stderr, "create the empty file "+consent) {
			t.Errorf("verify: exit code %d\n%s%s", r.Code, r.Stdout, r.Stderr)
		}
		noError(t, os.WriteFile(consent, nil, 0o600))
		whole(t, n)
		n.Must(t, "backup", "copy", second)
	})
	t.Run("one segment", func(t *testing.T) {
		n := recovered(t, corruptFiles, segment(early+1<<20), early)
		n.Kill9()
		noError(t, n.StartAgain(t.Context()))
		lossNamed(t, n)

		noError(t, s.StartAgain(t.Context())) // it still has the WAL
		caughtUp(t, n, s)
		statusWarns(t, n, "the recovery from the object store was incomplete", false)
		compareDigests(t, n, digests)
		whole(t, n)
	})
}

// The nodes are lost after a failover, before a root records it.
func TestRecoveryFindsANewerTimeline_Slow(t *testing.T) {
	t.Parallel()
	dir, older := t.TempDir(), t.TempDir()
	s, n := newSmallSegmentPrimary(t), newNode(t, "--store", "file://"+dir, "--archive-every", "200ms", "--shards", "2")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	for _, kind := range []string{"root", "manifests", "layers"} {
		noError(t, os.CopyFS(filepath.Join(older, kind), os.DirFS(filepath.Join(dir, kind))))
	}
	s.MustSQL(t, "postgres", "create table before as select generate_series(1, 50000) i")
	archivedAll(t, n, s)
	noError(t, s.Stop(t.Context(), pgtest.Fast))
	noError(t, s.MakeStandby())
	noError(t, s.StartAgain(t.Context()))
	s.MustSQL(t, "postgres", "select pg_promote()")
	s.MustSQL(t, "postgres", "create table after as select 1")
	onBranch(t, n, 2, 2)
	end := archivedAll(t, n, s)
	sum, _, err := n.Digest(t.Context(), end)
	noError(t, err)
	n.Kill9()
	s.Close()
	noError(t, os.CopyFS(filepath.Join(older, "wal"), os.DirFS(filepath.Join(dir, "wal"))))

	for _, mode := range []string{"--read-only=true", "--read-only=false"} { // detached, and attached to a lost primary
		recovered := newNode(t, "--store", "file://"+older, "--recover", mode)
		recovered.Must(t, "rel", "size", "after")
		compareDigests(t, recovered, map[pg.LSN]uint64{end: sum})
	}
}
