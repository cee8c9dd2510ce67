//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"syscall"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
)

// releasedSmallPrimary is a primary with --disk that an earlier release has mounted by a take-over. Its commits wait for a
// majority of the nodes, and a stock server gets the same statements.
type releasedSmallPrimary struct {
	*releasedMount
	commits int
}

// newReleasedSmallPrimary returns once the primary has evicted pages that it has written.
func newReleasedSmallPrimary(t *testing.T, release string, nodes int) *releasedSmallPrimary {
	standbys := "node1"
	if nodes == 3 {
		standbys = "ANY 2 (node1, node2, node3)"
	}
	first := pgtest.New(t, smallPrimaryConfig(t, map[string]string{"autovacuum": "off", "synchronous_standby_names": standbys}))
	r := &releasedSmallPrimary{releasedMount: newReleasedMount(t, release, nodes, first)}
	r.stock = newPrimary(t)
	r.tables = []string{"wide"}
	commitSynchronously(t, first)
	r.node.Must(t, "backup", "now")
	noError(t, first.Stop(withPatience(t), pgtest.Fast))
	r.takeOver()
	r.server = r.startServer(first.Port())
	r.overflow(wideTable("wide", overflowPages, 10))
	return r
}

func (r *releasedSmallPrimary) takeOver() {
	r.mount("--in-place", "--take-over", "--disk", smallestDisk)
}

// moveToNewMachine mounts a successor under a supervisor of its own, and does not start it.
func (r *releasedSmallPrimary) moveToNewMachine() {
	r.home = newCloneHome(r.t, r.node)
	r.dir = filepath.Join(dirOfServer(r.t, r.stock, ""), "data")
	r.takeOver()
}

// upgradeIdleMount is upgradeMount for a directory without a server.
func (r *releasedSmallPrimary) upgradeIdleMount() {
	pid := r.mountPID()
	noError(r.t, syscall.Kill(pid, syscall.SIGKILL))
	eventually(r.t, "the mount's process ends", func() (bool, string) { return syscall.Kill(pid, 0) != nil, "" })
	r.restore("--remount")
	r.wantUpgradedMount()
}

func (r *releasedSmallPrimary) onBoth(statement string) {
	_, err := r.server.SQL(withPatience(r.t), "postgres", statement)
	noError(r.t, err)
	r.stock.MustSQL(r.t, "postgres", statement)
}

// overflow runs a statement that writes overflowPages, and waits until the primary has evicted some of those.
func (r *releasedSmallPrimary) overflow(statement string) {
	before := flushed(r.t, r.server)
	r.onBoth(statement)
	r.server.MustSQL(r.t, "postgres", "checkpoint")
	eventually(r.t, "the primary evicts pages", func() (bool, string) {
		base, evicted := baseOfMount(r.t, r.dir).LSN, countEvicted(r.t, r.dir)
		return base > before && evicted >= leastEvicted, fmt.Sprintf("%d are evicted at %s; the writes began at %s", evicted, base, before)
	})
}

// commit changes other rows each time, from all over the table.
func (r *releasedSmallPrimary) commit() {
	r.commits++
	r.onBoth(fmt.Sprintf("update wide set version = version + 1 where id = any (array(select generate_series(%d, %d, 200)))", r.commits, overflowPages))
}

// testReleasedSmallPrimary upgrades a primary that has evicted pages. The old mount must go on evicting to the upgraded nodes.
// Its replacement must read what it has left, evict more, and move.
func testReleasedSmallPrimary(t *testing.T, release string, nodes int) {
	r := newReleasedSmallPrimary(t, release, nodes)
	r.commit()
	r.checkStore()
	r.upgrade(r.commit)
	r.overflow(wideTable("later", overflowPages, 10))
	r.tables = append(r.tables, "later")
	if _, differing := r.evictedPages("wide"); differing < leastEvicted {
		t.Fatalf("only %d evicted pages differ from the nodes': this proves nothing", differing)
	}
	r.upgradeMount()
	r.wantRows(r.server, "true")

	r.overflow("update wide set version = version + 1")
	dropCachesBelow(r.dir)
	r.wantRows(r.server, "true")

	old := r.dir
	noError(t, r.server.Stop(withPatience(t), pgtest.Fast))
	r.moveToNewMachine()
	r.server = r.startServer(r.server.Port())
	r.commit()
	r.wantRows(r.server, "true")
	awaitLease(t, r.node, old, "the predecessor's pages are released", isReleased)
}

// testReleasedTakeOver upgrades the nodes after an earlier release has fenced a running small primary and mounted its
// successor. The fence must hold, and the successor must start with every row.
func testReleasedTakeOver(t *testing.T, release string, nodes int) {
	r := newReleasedSmallPrimary(t, release, nodes)
	old := r.server
	old.MustSQL(t, "postgres", "create table log (i int)")
	r.commit()
	r.moveToNewMachine()
	holdCommit(t, old)

	drill := nodetest.New(t, nodetest.Config{
		Binary: everpage, Data: filepath.Join(t.TempDir(), "node"), Args: []string{"--store", r.store, "--recover", "--read-only"},
	})
	wantText(t, drill.Must(t, "status"), "take-over is pending")
	drill.Kill9()

	for _, n := range r.cluster.Nodes {
		upgradeNode(t, n)
		waitState(t, n, "waiting", "fenced by take-over")
		want(t, old.URI("postgres"), waitingCommits, "1")
	}
	noError(t, old.Kill9(t.Context()))
	r.upgradeSupervisor()
	r.upgradeIdleMount()
	r.server = r.startServer(old.Port())
	r.commit()
	r.wantRows(r.server, "true")
	want(t, r.server.URI("postgres"), countLog, "0")
	onBranch(t, r.node, 3, 3)
	r.checkStore()
}
