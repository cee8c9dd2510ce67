//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/backup"
	"everpage/backup/store"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

func localHistoryArgs(t *testing.T) []string {
	return []string{"--store", "file://" + t.TempDir(), "--archive-every", "300ms", "--gc-grace", "1s", "--memtable-size", "2MB", "--local-history", "1s"}
}

// A primary is restored in place to a moment that the node no longer has. The node fetches the pages of that moment, and
// goes on trimming both branches.
func TestLocalHistoryRestoredInPlace(t *testing.T) {
	t.Parallel()
	c, n := newChurned(t), newNode(t, append(localHistoryArgs(t), "--shards", "4")...)
	attach(t, n, c.Server)
	older, old := c.churn(t, n, 1), c.churn(t, n, 1)
	c.churn(t, n, 2)
	trimmedBeyond(t, n, old)

	dir := filepath.Join(t.TempDir(), "old")
	n.Must(t, "restore", dir, "--in-place", "--lsn", old.String(), "--quiet")
	c.Server = inPlace(t, c.Server, dir)
	onBranch(t, n, 2, 2)
	after := c.churn(t, n, 1)
	c.churn(t, n, 1)
	restored(t, n)
	trimmedBeyond(t, n, after)
	for _, at := range []pg.LSN{older, old, after} {
		c.compare(t, n, at)
	}
	n.Must(t, "check")
	n.Must(t, "verify")
	compareStopped(t, n, c.Server)
}

// Nodes with a local history join one that has all of it, and that one leaves. One of them is killed again and again.
func TestLocalHistoryOnThreeNodes(t *testing.T) {
	t.Parallel()
	args, random, c := localHistoryArgs(t), randtest.New(t), newChurned(t)
	first := newNode(t, append([]string{"--shards", "4", "--replicas", "2", "--backup-every", "1s"}, args[:len(args)-2]...)...)
	attach(t, first, c.Server)
	old := c.churn(t, first, 1)
	c.churn(t, first, 8)
	first.Must(t, "backup", "now")
	whole := diskOf(t, first).StoreBytes

	nodes := []*nodetest.Node{joinNode(t, "node2", first, args...), joinNode(t, "node3", first, args...)}
	first.Must(t, "node", "drain", "node1")
	settled(t, first, map[string]int{"node1": 0, "node2": 4, "node3": 4})
	for _, n := range nodes {
		if d := diskOf(t, n); d.LocalHistory.Start <= uint64(old) || d.StoreBytes > whole/2 {
			t.Errorf("a new node has %+v of a history of %d bytes", d, whole)
		}
	}
	moments := []pg.LSN{old}
	for range 3 {
		moments = append(moments, c.churn(t, nodes[1], 1+random.IntN(2)))
		nodes[0].Kill9()
		noError(t, nodes[0].StartAgain(t.Context()))
	}
	end := c.churn(t, nodes[0], 1)
	trimmedBeyond(t, nodes[0], moments[3])
	for i, at := range moments {
		c.compare(t, nodes[i%2], at)
	}
	for _, n := range nodes {
		waitReadable(t, n, end)
		n.Must(t, "check")
	}
	compareStopped(t, nodes[0], c.Server)
}

// A kept point that only the layers have outlives the retention window. A corrupt shard is repaired without its old
// history, and an empty object store is not rebuilt from what is left on the node.
func TestLocalHistoryAndLosses(t *testing.T) {
	t.Parallel()
	args, c := append(localHistoryArgs(t), "--shards", "4"), newChurned(t)
	n := newNode(t, args...)
	attach(t, n, c.Server)
	kept := c.churn(t, n, 1)
	n.Must(t, "keep", "add", "kept", "--lsn", kept.String())
	old := c.churn(t, n, 3)
	end := c.churn(t, n, 1)
	trimmedBeyond(t, n, old)
	want := recordedDigests(t, n, randtest.New(t), kept, end, 2)

	noError(t, n.Stop())
	damageTables(t, randtest.New(t), n)
	noError(t, n.StartAgain(t.Context()))
	repaired(t, n, want, func() (bool, string) {
		r := n.Run(t.Context(), "check", "--quiet")
		return r.Code == 0, fmt.Sprintf("%+v", r)
	})
	restored(t, n)
	if d := diskOf(t, n); d.LocalHistory.Start <= uint64(old) {
		t.Errorf("after the repair: %+v", d)
	}

	n.Must(t, "retention", "set", "1kB")
	eventually(t, "the horizon has passed the local start", func() (bool, string) {
		c.MustSQL(t, "postgres", "update churned set v = v where i <= 500")
		caughtUp(t, n, c.Server)
		n.Must(t, "backup", "now")
		n.Must(t, "gc")
		w := windowOf(t, n)
		return w.Oldest > end, fmt.Sprintf("%+v", w)
	})
	c.compare(t, n, kept)

	noError(t, n.Stop())
	n.SetArgs(append([]string{"--segment-blocks", "16"}, append(args, "--store", "file://"+t.TempDir())...)...)
	noError(t, n.StartAgain(t.Context()))
	if r := n.Run(t.Context(), "backup", "now", "--rebuild"); r.Code == 0 || !strings.Contains(r.Stderr, "shard") {
		t.Errorf("a rebuild without the kept point: %+v", r)
	}
}

// Three nodes read old moments through an older image layer, also on a new timeline that forks just after it, and so
// does a recovered node. When that layer is lost, no row is, and verify reports it once.
func TestLocalHistoryWithOlderImages(t *testing.T) {
	t.Parallel()
	args, c := localHistoryArgs(t), newChurned(t)
	objects, err := store.Open(t.Context(), args[1])
	noError(t, err)
	first := newNode(t, append(args, "--shards", "1", "--replicas", "3")...)
	attach(t, first, c.Server)
	nodes := []*nodetest.Node{first, joinNode(t, "node2", first, args...), joinNode(t, "node3", first, args...)}
	settled(t, first, map[string]int{"node1": 1, "node2": 1, "node3": 1})

	var moments []pg.LSN
	var images []backup.Layer
	for ; len(images) == 0; images = olderImages(t, objects) {
		if moments = append(moments, c.churn(t, first, 4)); len(moments) > 40 {
			t.Fatal("no older image layer is retained")
		}
		first.Must(t, "backup", "now")
	}
	after, _ := slices.BinarySearch(moments, images[0].Hi+1)
	moments = slices.Clone(moments[after-2 : after+1])
	c.churn(t, first, 1)
	for i, n := range nodes {
		trimmedBeyond(t, n, moments[2])
		c.compare(t, n, moments[i])
	}

	dir := filepath.Join(t.TempDir(), "old")
	first.Must(t, "restore", dir, "--in-place", "--lsn", moments[2].String(), "--quiet")
	c.Server = inPlace(t, c.Server, dir)
	onBranch(t, first, 2, 5) // each restore takes a timeline
	moments = append(moments, c.churn(t, first, 1))
	for _, n := range nodes {
		waitReadable(t, n, moments[3])
		restored(t, n)
	}
	c.compare(t, nodes[1], moments[3])
	first.Must(t, "backup", "now")
	for _, n := range nodes {
		n.Kill9()
	}

	n := newNode(t, append(args, "--recover", "--node", "recovered")...)
	waitReadable(t, n, moments[3])
	restored(t, n)
	c.compare(t, n, moments[2])
	follower := joinNode(t, "follower", n, args...)
	waitReadable(t, follower, moments[3])
	noError(t, objects.Delete(t.Context(), images[0].Object))
	if r := follower.Run(t.Context(), "verify"); r.Code == 0 || !strings.Contains(r.Stdout+r.Stderr, images[0].Object) {
		t.Errorf("verify without an image layer: %+v", r)
	}
	follower.Must(t, "backup", "now")
	follower.Must(t, "verify")
	for _, at := range moments {
		c.compare(t, n, at)
	}
}

// olderImages lists the older image layers of the first lineage in a backup.
func olderImages(t *testing.T, objects store.Store) (images []backup.Layer) {
	t.Helper()
	eventually(t, "the newest root's manifests are readable", func() (bool, string) {
		root, err := backup.ReadRoot(t.Context(), objects)
		if images = nil; err != nil || len(root.Branches) == 0 {
			return false, fmt.Sprint(err)
		}
		for _, shard := range root.Branches[0].Manifests {
			m, err := backup.ReadManifest(t.Context(), objects, shard.Ref)
			if err != nil {
				return false, err.Error()
			}
			images = append(images, m.OlderImages...)
		}
		return true, ""
	})
	return images
}

// trimmedBeyond collects garbage until a node's local history starts after an LSN.
func trimmedBeyond(t *testing.T, n *nodetest.Node, at pg.LSN) {
	t.Helper()
	eventually(t, "the local history starts after "+at.String(), func() (bool, string) {
		n.Must(t, "backup", "now")
		n.Must(t, "gc")
		d := diskOf(t, n)
		return d.LocalHistory.Start > uint64(at), fmt.Sprintf("%+v", d)
	})
}
