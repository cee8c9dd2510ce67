//go:build long

package e2e

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
)

// flipLargest inverts a bit in the middle of the largest file that matches a pattern.
func flipLargest(t *testing.T, pattern string) {
	t.Helper()
	files, err := filepath.Glob(pattern)
	if err != nil || len(files) == 0 {
		t.Fatalf("no file matches %s: %v", pattern, err)
	}
	size := func(file string) int64 {
		info, err := os.Stat(file)
		if err != nil {
			return 0 // garbage collection has deleted it
		}
		return info.Size()
	}
	largest := slices.MaxFunc(files, func(a, b string) int { return cmp.Compare(size(a), size(b)) })
	flip(t, largest, size(largest)/2, 3)
}

// verify finds a corrupt copy of a branch in the object store and on a disk. It replaces the first, from which three new
// nodes then recover the branch.
func TestBranchesWithCorruptCopies(t *testing.T) {
	store := t.TempDir()
	args := []string{"--store", "file://" + store, "--backup-every", "2s", "--archive-every", "300ms"}
	nodes := newCluster(t, 3, args...)
	shopPrimary(t, nodes[0])
	settled(t, nodes[0], map[string]int{"node2": 8, "node3": 8})
	d := newEndpoint(t, nodes[0], "--branch-idle", "1s")
	uri := d.branch(nodes[0], "create", "dev")
	const digest = "select md5(string_agg(pad, '' order by id)) from filler"
	mustQuery(t, uri, "create table filler as select g as id, md5(g::text) || md5(g || 'x') as pad from generate_series(1, 400000) g")
	sum := mustQuery(t, uri, digest)
	waitBranch(t, nodes[0], "dev", "asleep")
	d.stop(syscall.SIGTERM)
	verified := func() {
		t.Helper()
		eventually(t, "the backup is complete and intact", func() (bool, string) {
			for _, n := range nodes {
				if r := n.Run(t.Context(), "backup", "now"); r.Code != 0 {
					return false, r.Stderr
				}
			}
			r := nodes[0].Run(t.Context(), "verify")
			return r.Code == 0, r.Stdout + r.Stderr
		})
	}
	finds := func(n *nodetest.Node, text string) {
		t.Helper()
		if r := n.Run(t.Context(), "verify"); r.Code != 6 || !strings.Contains(r.Stdout, text) {
			t.Fatalf("verify: exit code %d, want 6 and %q:\n%s%s", r.Code, text, r.Stdout, r.Stderr)
		}
	}
	verified()
	layers, _ := filepath.Glob(filepath.Join(store, "layers", fmt.Sprint(branchList(t, nodes[0])["dev"].Number), "*"))
	for _, layer := range layers { // replaced ones are among them
		flipLargest(t, layer)
	}
	finds(nodes[2], `branch "dev" was uploaded again`)
	verified()

	for _, n := range nodes {
		n.Kill9()
	}
	nodes = []*nodetest.Node{newNode(t, append([]string{"--recover", "--node", "new1"}, args...)...)}
	nodes = append(nodes, joinNode(t, "new2", nodes[0], args...), joinNode(t, "new3", nodes[0], args...))
	settled(t, nodes[0], map[string]int{"new2": 8, "new3": 8})
	d = newEndpoint(t, nodes[2], "--branch-idle", "1s")
	uri = d.branch(nodes[2], "url", "dev")
	want(t, uri, digest, sum)
	mustQuery(t, uri, "insert into orders values (1)")
	waitBranch(t, nodes[2], "dev", "asleep")
	verified()

	nodes[2].Kill9()
	flipLargest(t, filepath.Join(nodes[2].Data(), "store", "pebble", "*.sst"))
	noError(t, nodes[2].StartAgain(t.Context()))
	finds(nodes[2], `corrupt: branch "dev" on the disk of node new3`)
	want(t, uri, digest, sum)
	nodes[2].Must(t, "branch", "rm", "dev")
	eventually(t, "the corruption has gone with the branch", succeeds(t, nodes[2], "verify"))
}
