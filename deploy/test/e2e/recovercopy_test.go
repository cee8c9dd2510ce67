package e2e

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

func TestRecoveryKeepsTheSettings_Slow(t *testing.T) {
	t.Parallel()
	original, second, third := "file://"+t.TempDir(), "file://"+t.TempDir(), "file://"+t.TempDir()
	s, nodes := newPrimary(t), newCluster(t, 2, "--store", original)
	attach(t, nodes[0], s)
	nodes[0].Must(t, "cluster", "set", "replicas", "2")
	for _, destination := range []string{third, second, second} {
		nodes[0].Must(t, "backup", "now")
		nodes[0].Must(t, "backup", "copy", destination)
	}
	for _, n := range nodes {
		n.Kill9()
	}

	n := newNode(t, "--store", original, "--recover")
	n.Must(t, "backup", "forget-copy", second)
	n.Must(t, "backup", "forget-copy", third)
	n.Must(t, "backup", "now")
	n.Kill9()
	roots := objectFiles(t, filepath.Join(strings.TrimPrefix(original, "file://"), "root"))
	if root, err := os.ReadFile(roots[len(roots)-1]); err != nil || !strings.Contains(string(root), `"Replicas":2`) {
		t.Errorf("the recovered cluster's root: %s, %v", root, err)
	}

	n = newNode(t, "--store", second, "--recover")
	refused(t, n, 1, []string{"no copy in"}, "backup", "forget-copy", second)
	n.Must(t, "backup", "forget-copy", third)
}

func TestRecoveryFromACopyLeavesThePrimaryAlone_Slow(t *testing.T) {
	t.Parallel()
	original, second, plain := t.TempDir(), t.TempDir(), t.TempDir()
	s, live := newPrimary(t), newNode(t, "--store", "file://"+original, "--node", "live")
	attach(t, live, s)
	live.Must(t, "backup", "now")
	live.Must(t, "backup", "copy", "file://"+second)
	for _, kind := range []string{"root", "manifests", "layers", "wal"} {
		noError(t, os.CopyFS(filepath.Join(plain, kind), os.DirFS(filepath.Join(original, kind))))
	}
	slots := func(where string) string {
		return s.MustSQL(t, "postgres", "select coalesce(string_agg(slot_name, ' ' order by slot_name), '') from pg_replication_slots where "+where)[0][0]
	}
	before := slots("true")
	var spare *nodetest.Node
	for _, dir := range []string{plain, second} {
		spare = newNode(t, "--store", "file://"+dir, "--recover", "--node", "spare", "--slot-grace", "1s")
		refused(t, spare, 1, []string{"a node of another cluster streams"}, "attach", s.URI("postgres"))
		f := diagnosed(t, spare, "primary", "no primary is attached")
		if !strings.Contains(f.Cause, "from a copy") || !strings.Contains(f.Cure, "run: everpage attach") || !strings.Contains(f.Cure, "127.0.0.1") {
			t.Errorf("doctor: %+v", f)
		}
	}
	live.Kill9()
	eventually(t, "no node streams", func() (bool, string) { return slots("active") == "", slots("active") })
	if after := slots("true"); after != before {
		t.Fatalf("the slots were %q, and are %q", before, after)
	}

	attach(t, spare, s)
	caughtUp(t, spare, s)
	eventually(t, "the old slot is dropped", func() (bool, string) { return !strings.Contains(slots("true"), "live"), slots("true") })
}

func TestNodeJoinsDespiteADamagedLayer_Slow(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := []string{"--store", "file://" + dir, "--shards", "2", "--backup-every", "1s"}
	s, n := newPrimary(t), newNode(t, args...)
	attach(t, n, s)
	n.Must(t, "backup", "now")
	n.Kill9()
	base := largestLayer(t, dir)
	corruptFiles(t, base)

	n = newNode(t, append(args, "--recover")...)
	joined := joinNode(t, "joined", n, args...)
	noError(t, (&nodetest.Cluster{Nodes: []*nodetest.Node{n, joined}}).Settled(t.Context(), 2*2))
	diagnosed(t, n, "archive", "the backup is damaged")

	corruptFiles(t, base) // which flips the bits back
	n.Must(t, "backup", "now")
	n.Must(t, "verify")
	healthy(t, n, "after the object was put back")
}

// largestLayer returns the path of that object in a store.
func largestLayer(t *testing.T, dir string) string {
	var base string
	var largest int64
	for _, path := range objectFiles(t, filepath.Join(dir, "layers")) {
		if info, err := os.Stat(path); err == nil && info.Size() > largest {
			base, largest = path, info.Size()
		}
	}
	return base
}

func TestDoctorFindsAMissingLayer_Slow(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s, n := newPrimary(t), newNode(t, "--store", "file://"+dir, "--shards", "2")
	attach(t, n, s)
	n.Must(t, "backup", "now")
	removeFiles(t, largestLayer(t, dir))
	doctorSays(t, n, "the backup is incomplete", true)
	n.Must(t, "backup", "now")
	doctorSays(t, n, "the backup is incomplete", false)
}
