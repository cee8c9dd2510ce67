package e2e

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
)

// One "backup now" on a follower backs up the whole cluster, and fails if a node cannot contribute its shards.
func TestBackupNowCoversTheCluster_Slow(t *testing.T) {
	t.Parallel()
	store := []string{"--store", "file://" + t.TempDir()}
	// Nothing is uploaded in the background, and no node takes over the shards of another.
	nodes := newCluster(t, 3, append(store, "--backup-every", "1h", "--archive-every", "1h", "--dead-after", "1h")...)
	s := newPrimary(t)
	attach(t, nodes[0], s)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	noError(t, (&nodetest.Cluster{Nodes: nodes}).Settled(ctx, 3*8))
	s.MustSQL(t, "postgres", "create table t as select generate_series(1, 1000) i")
	end := caughtUp(t, nodes[0], s)
	for _, n := range nodes[1:] {
		waitReadable(t, n, end)
	}

	leader := -1
	eventually(t, "the cluster has a leader", func() (bool, string) {
		leader = slices.IndexFunc(nodeList(t, nodes[0]), func(m nodetest.Member) bool { return m.Leader })
		return leader >= 0, ""
	})
	follower, other := nodes[(leader+1)%3], nodes[(leader+2)%3]
	if b := backupList(t, follower, "backup", "now"); len(b.Branches) != 1 || b.Branches[0].Newest < end || b.Archive == nil || b.Archive.End < end {
		t.Fatalf("the backup does not reach %s: %+v, archive %+v", end, b, b.Archive)
	}

	other.Kill9()
	refused(t, follower, 5, []string{"the backup may be incomplete", other.Address()}, "backup", "now")
}

// Unless a source is selected, "backup now" and "verify" cover all of them, and one that fails does not stop the rest.
func TestBackupNowAndVerifyCoverAllSources(t *testing.T) {
	t.Parallel()
	objects, s := t.TempDir(), newPrimary(t)
	n := newNode(t, "--store", "file://"+objects, "--backup-every", "1h", "--archive-every", "1h", "--shards", "4")
	other, billing := newPrimary(t), n.Source("billing")
	attach(t, n, s)
	attach(t, billing, other)
	billing.Must(t, "backup", "now")
	other.MustSQL(t, "postgres", "create table t as select generate_series(1, 100000) i")
	end := parseLSN(t, other.MustSQL(t, "postgres", "select pg_current_wal_flush_lsn()")[0][0])
	var top struct{ Store string }
	if err := n.JSON(t.Context(), &top, "backup", "now"); err != nil || top.Store != "file://"+objects {
		t.Errorf("the top-level fields are not those of the default source: %+v, %v", top, err)
	}
	if b := backupList(t, billing); b.Branches[0].Newest < end || b.Archive.End < end {
		t.Errorf("the backup of billing does not reach %s: %+v, archive %+v", end, b, b.Archive)
	}
	wantText(t, n.Must(t, "verify"), "source default\n", "source billing\n")

	// A file in place of a directory loses the layers, and makes uploads fail.
	breakLayers := func(pattern string) {
		dirs, _ := filepath.Glob(filepath.Join(objects, pattern))
		if len(dirs) != 1 || os.RemoveAll(dirs[0]) != nil || os.WriteFile(dirs[0], nil, 0o600) != nil {
			t.Fatalf("could not replace %q", dirs)
		}
	}
	breakLayers("sources/billing.*/layers")
	r := n.Run(t.Context(), "verify", "-o", "json")
	var v struct {
		Objects  int
		Problems []string
		Sources  []struct{ Name, Error string }
	}
	if err := json.Unmarshal([]byte(r.Stdout), &v); err != nil || r.Code != 6 || v.Objects == 0 || len(v.Problems) > 0 ||
		len(v.Sources) != 2 || v.Sources[0].Error != "" || v.Sources[1].Error == "" {
		t.Errorf("verify with a damaged second source: %v, %+v", err, r)
	}
	other.MustSQL(t, "postgres", "delete from t")
	caughtUp(t, billing, other)
	refused(t, n, 1, []string{`source "billing"`}, "backup", "now")
	s.Close()
	if r := n.Source("default").Run(t.Context(), "backup", "now"); r.Code != 0 || !strings.Contains(r.Stderr, "may lack the latest commits") {
		t.Errorf("the intact source, without its primary: %+v", r)
	}
	n.Source("default").Must(t, "verify")
	breakLayers("layers")
	refused(t, n, 6, []string{`source "default"`, `source "billing"`}, "verify")
}
