//go:build long

package e2e

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	"everpage/backup/storecopy"
	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

// releasedCopy is an encrypted second copy with two sources, which an earlier release has begun.
type releasedCopy struct {
	t         *testing.T
	dir, keys string
	nodes     []*nodetest.Node
	primaries map[string]*churned // by source
	newest    map[string]pg.LSN   // by source
	bytes     int64               // after the last update
}

const releasedCopyShards = 4

// testReleasedCopy updates the copy after each node's upgrade, and then from a recovered cluster, which has this release's
// format. The copy must give the primaries' rows, both as the earlier release left it and after these updates.
func testReleasedCopy(t *testing.T, release string, nodes int) {
	r := &releasedCopy{
		t: t, dir: t.TempDir(), keys: newKeyFile(t, release),
		primaries: map[string]*churned{"default": newChurned(t), "billing": newChurned(t)}, newest: map[string]pg.LSN{},
	}
	r.primaries["billing"].MustSQL(t, "postgres", "delete from churned where i > 5000") // tells the sources apart
	objects := t.TempDir()
	c, err := nodetest.StartCluster(t.Context(), nodes, r.config(release, objects), nil)
	noError(t, err)
	t.Cleanup(func() { _ = c.Close() })
	r.nodes = c.Nodes
	for _, name := range []string{"default", "billing"} {
		attach(t, c.Nodes[0].Source(name), r.primaries[name].Server)
	}
	r.settle(c)
	r.update(c.Nodes[0])
	released := maps.Clone(r.newest)
	untouched := filepath.Join(t.TempDir(), "copy")
	noError(t, os.CopyFS(untouched, os.DirFS(r.dir)))

	for _, n := range c.Nodes {
		r.upgrade(c, n)
		result := r.update(n, "--recheck")
		if result.CopiedObjects >= result.Objects {
			t.Errorf("the update has used none of the copy's objects: %+v", result)
		}
	}
	for _, n := range c.Nodes {
		n.Kill9()
	}
	recovered := nodetest.New(t, r.config(everpage, objects, "--recover"))
	r.nodes = []*nodetest.Node{recovered}
	r.update(recovered, "--prune")
	recovered.Kill9()

	// From here on, only the copies have the rows.
	noError(t, os.RemoveAll(objects))
	for _, s := range r.primaries {
		noError(t, s.Stop(t.Context(), pgtest.Immediate))
	}
	r.checkWithoutNode(untouched, released)
	r.checkRecovered(untouched, released)
	r.checkRecovered(r.dir, released, r.newest)
}

func (r *releasedCopy) config(binary, objects string, args ...string) nodetest.Config {
	args = append(args, "--store", "file://"+objects, "--store-key-file", r.keys, "--archive-every", "300ms", "--backup-every", "1h",
		"--shards", fmt.Sprint(releasedCopyShards), "--dead-after", "5m")
	return nodetest.Config{Binary: binary, Data: filepath.Join(r.t.TempDir(), "node"), Args: args}
}

func (r *releasedCopy) settle(c *nodetest.Cluster) {
	for name := range r.primaries {
		noError(r.t, c.Source(name).Settled(withPatience(r.t), len(c.Nodes)*releasedCopyShards))
	}
}

// update gives the copy new layers, and later commits that are only in archived WAL. It runs the node's own binary.
func (r *releasedCopy) update(n *nodetest.Node, args ...string) storecopy.Result {
	t := r.t
	for name, s := range r.primaries {
		source := n.Source(name)
		caughtUp(t, source, s.Server)
		restored(t, source)
		source.Must(t, "backup", "now")
		r.newest[name] = s.churn(t, source, 1)
		r.awaitArchived(name)
	}
	var report struct {
		storecopy.Result
		Recorded bool
	}
	noError(t, n.JSON(t.Context(), &report, append([]string{"backup", "copy", "file://" + r.dir}, args...)...))
	if !report.Recorded || report.Sources != len(r.primaries) || report.CopiedLayers == 0 {
		t.Fatalf("backup copy: %+v", report)
	}
	r.bytes = report.Bytes
	return report.Result
}

// awaitArchived asks all nodes, because only the one that archives a source reports its progress.
func (r *releasedCopy) awaitArchived(source string) {
	eventually(r.t, "the WAL is archived", func() (bool, string) {
		var end pg.LSN
		for _, n := range r.nodes {
			end = max(end, backupList(r.t, n.Source(source)).Archive.End)
		}
		return end >= r.newest[source], fmt.Sprint("the archive ends at ", end)
	})
}

// upgrade replaces a node, which must keep the cluster's record of the copy.
func (r *releasedCopy) upgrade(c *nodetest.Cluster, n *nodetest.Node) {
	t := r.t
	r.awaitRecord(n)
	upgradeNode(t, n)
	r.settle(c)
	r.awaitRecord(n)
}

// awaitRecord waits until a node lists the copy as the last update left it.
func (r *releasedCopy) awaitRecord(n *nodetest.Node) {
	type record struct {
		URL            string
		Bytes          int64
		Stale, Damaged bool
	}
	wanted := []record{{URL: "file://" + r.dir, Bytes: r.bytes}}
	eventually(r.t, "the node lists the copy", func() (bool, string) {
		var list struct{ Copies []record }
		noError(r.t, n.Source("default").JSON(r.t.Context(), &list, "backup", "list"))
		return slices.Equal(list.Copies, wanted), fmt.Sprintf("got %+v, want %+v", list.Copies, wanted)
	})
}

// checkWithoutNode restores each source directly from a copy.
func (r *releasedCopy) checkWithoutNode(dir string, newest map[string]pg.LSN) {
	t := r.t
	for name, at := range newest {
		data := filepath.Join(t.TempDir(), "restored")
		restore := exec.CommandContext(t.Context(), everpage, "restore", data, "--source", name, "--from-store", "file://"+dir, "--store-key-file", r.keys)
		if out, err := restore.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", restore, err, out)
		}
		want(t, restoredServer(t, data).URI("postgres"), churnedContents, r.primaries[name].contents[at])
	}
}

// checkRecovered makes a copy the object store of a new cluster, and restores each source at the given LSNs.
func (r *releasedCopy) checkRecovered(dir string, states ...map[string]pg.LSN) {
	n := nodetest.New(r.t, r.config(everpage, dir, "--recover"))
	defer n.Kill9()
	for _, state := range states {
		for name, at := range state {
			waitReadable(r.t, n.Source(name), at)
			r.primaries[name].compare(r.t, n.Source(name), at)
		}
	}
	n.Must(r.t, "verify")
}
