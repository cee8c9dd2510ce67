package e2e

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/wal/pg"
)

// objectFiles lists the objects below a directory of a file store, in the order of their names.
func objectFiles(t *testing.T, dir string) (paths []string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && !d.IsDir() && d.Name()[0] != '.' {
			paths = append(paths, path)
		}
		return err
	})
	if err != nil || len(paths) == 0 {
		t.Fatalf("no objects in %s: %v", dir, err)
	}
	return paths
}

func corruptFiles(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		b, err := os.ReadFile(path)
		noError(t, err)
		b[len(b)/2] ^= 0xFF
		noError(t, os.WriteFile(path, b, 0o600))
	}
}

func removeFiles(t *testing.T, paths ...string) {
	t.Helper()
	for _, path := range paths {
		noError(t, os.Remove(path))
	}
}

// No node has all shards, so each repair needs several of them.
func TestNodesRepairTheStore_Slow(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := []string{"--store", "file://" + dir, "--backup-every", "1h", "--archive-every", "1h", "--replicas", "2"}
	s, nodes := newSmallSegmentPrimary(t), newCluster(t, 3, args...)
	attach(t, nodes[0], s)
	noError(t, (&nodetest.Cluster{Nodes: nodes}).Settled(t.Context(), 2*8))
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i")
	end := caughtUp(t, nodes[0], s)
	nodes[0].Must(t, "backup", "now")
	sum, _, err := nodes[0].Digest(t.Context(), end)
	noError(t, err)
	all := func() (paths []string) {
		for _, kind := range []string{"layers", "manifests", "wal"} {
			paths = append(paths, objectFiles(t, filepath.Join(dir, kind))...)
		}
		return paths
	}

	corruptFiles(t, all()...)
	if r := nodes[1].Run(t.Context(), "verify"); r.Code != 6 || !strings.Contains(r.Stdout+r.Stderr, "is now intact") {
		t.Fatalf("verify did not repair the corrupt objects: %+v", r)
	}
	statusWarns(t, nodes[1], "everpage verify found a problem", false)
	nodes[2].Must(t, "verify")

	removeFiles(t, all()...)
	nodes[2].Must(t, "backup", "now")
	nodes[0].Must(t, "verify")

	for _, n := range nodes {
		n.Kill9()
	}
	compareDigests(t, newNode(t, "--store", "file://"+dir, "--recover"), map[pg.LSN]uint64{end: sum})
}
