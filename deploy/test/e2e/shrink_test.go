package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/randtest"
	"everpage/wal/disk"
)

// TestBucketShrinks_Slow: a shorter retention frees the object store although no node has the old history, and the rest reads as
// before, also after a recovery.
func TestBucketShrinks_Slow(t *testing.T) {
	t.Parallel()
	random, objects := randtest.New(t), t.TempDir()
	start := func(args ...string) *nodetest.Node {
		return nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(t.TempDir(), "node"),
			Args: append(args, "--store", "file://"+objects, "--archive-every", "300ms", "--gc-grace", "1s")})
	}
	s, n := newPrimary(t, map[string]string{"autovacuum": "off"}), start("--shards", "4")
	const rows = " as select i, sha512(i::text::bytea) from generate_series(1, 40000) i"
	s.MustSQL(t, "postgres", "create table t with (fillfactor = 80)"+rows, "create table gone"+rows)
	attach(t, n, s)
	change := func(statements ...string) {
		s.MustSQL(t, "postgres", statements...)
		caughtUp(t, n, s)
		n.Must(t, "backup", "now")
	}
	change("create database copied strategy file_copy")
	for range 4 {
		change("checkpoint", "update t set i = i where i % 50 = 0")
	}
	change("drop table gone", "delete from t where i > 30000", "vacuum t", "insert into t select i from generate_series(1, 2000) i")
	kept := caughtUp(t, n, s)
	change("update t set i = -i where i < 500")
	end := caughtUp(t, n, s)
	want := recordedDigests(t, n, random, kept+(end-kept)/2, end, 2)
	n.Kill9()

	// At this rate the node never gets the pages that it would need to write layers.
	n = start("--recover", "--restore-rate", "1")
	caughtUp(t, n, s)
	layers := filepath.Join(objects, "layers")
	before := disk.Length(layers)
	n.Must(t, "retention", "set", fmt.Sprintf("%dkB", uint64(end-kept)/1024))
	eventually(t, "the layers have shrunk", func() (bool, string) {
		n.Must(t, "backup", "now")
		n.Must(t, "gc")
		now := disk.Length(layers)
		return now < before/2, fmt.Sprintf("they take %d bytes, before %d\n%s", now, before, n.Must(t, "retention", "show"))
	})
	t.Logf("the layers take %d bytes, before %d", disk.Length(layers), before)
	if l := backupList(t, n); l.ToRestore == 0 {
		t.Errorf("the node has all shards itself: %+v", l)
	}
	compareDigests(t, n, want)
	n.Must(t, "verify")
	n.Kill9()

	n = start("--recover")
	caughtUp(t, n, s)
	restored(t, n)
	compareDigests(t, n, want)
	n.Must(t, "check")
	compareStopped(t, n, s)
}
