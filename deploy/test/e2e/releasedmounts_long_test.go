//go:build long

package e2e

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/pageapi/overlay"
	"everpage/wal/pg"
)

// releasedMount is a mounted restore whose nodes, supervisor and commands are at first those of an earlier release.
type releasedMount struct {
	mountSite
	cluster *nodetest.Cluster
	store   string
	stock   *pgtest.Server // has the rows that the mounted server must have
	server  *pgtest.Server
	tables  []string
}

const releasedMountShards = 4

func newReleasedMount(t *testing.T, release string, nodes int, source *pgtest.Server) *releasedMount {
	r := &releasedMount{stock: source, store: "file://" + t.TempDir()}
	r.t = t
	args := []string{"--store", r.store, "--archive-every", "300ms", "--shards", fmt.Sprint(releasedMountShards)}
	cluster, err := nodetest.StartCluster(t.Context(), nodes, nodetest.Config{Binary: release, Data: t.TempDir(), Args: args}, nil)
	noError(t, err)
	t.Cleanup(func() { _ = cluster.Close() })
	r.cluster = cluster
	r.node = cluster.Nodes[0]
	attach(t, r.node, source)
	r.settle()
	_, disk := newExt4(t, 1<<30)
	r.home = newCloneHome(t, r.node)
	r.dir = filepath.Join(dirOfServer(t, source, disk), "data")
	return r
}

func (r *releasedMount) settle() {
	noError(r.t, r.cluster.Settled(withPatience(r.t), len(r.cluster.Nodes)*releasedMountShards))
}

// upgrade replaces one node after another, and then the supervisor. The mount's process remains the old one.
func (r *releasedMount) upgrade(afterEach func()) {
	for _, n := range r.cluster.Nodes {
		upgradeNode(r.t, n)
		r.settle()
		afterEach()
	}
	r.upgradeSupervisor()
	afterEach()
}

func (r *releasedMount) upgradeSupervisor() {
	noError(r.t, r.home.KillSupervisor())
	noError(r.t, r.home.Supervise())
	r.restore("--remount")
}

// upgradeMount kills the mount's process, whose successor must be of this release.
func (r *releasedMount) upgradeMount() {
	r.crashMount(r.server)
	r.wantUpgradedMount()
}

func (r *releasedMount) wantUpgradedMount() {
	program, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", r.mountPID()))
	noError(r.t, err)
	if program != everpage {
		r.t.Fatalf("the mount still runs %s", program)
	}
}

func (r *releasedMount) wantRows(s *pgtest.Server, condition string) {
	r.t.Helper()
	for _, table := range r.tables {
		query := fmt.Sprintf("select count(*) || ' ' || coalesce(sum(hashtext(t::text)), 0) from %s t where %s", table, condition)
		want(r.t, s.URI("postgres"), query, mustQuery(r.t, r.stock.URI("postgres"), query))
	}
}

// checkStore has this release restore the rows from the object store alone, whose root lists the mount's lease.
func (r *releasedMount) checkStore() {
	end := caughtUp(r.t, r.node, r.server)
	r.node.Must(r.t, "backup", "now")
	drill := nodetest.New(r.t, nodetest.Config{
		Binary: everpage, Data: filepath.Join(r.t.TempDir(), "node"), Args: []string{"--store", r.store, "--recover", "--read-only"},
	})
	defer drill.Kill9()
	waitReadable(r.t, drill, end)
	r.checkRestore(drill, end)
}

func (r *releasedMount) checkRestore(n *nodetest.Node, at pg.LSN) {
	dir := filepath.Join(dirOfServer(r.t, r.stock, ""), "data")
	n.Must(r.t, "restore", dir, "--lsn", at.String())
	r.wantRows(restoredServer(r.t, dir), "true")
}

// testReleasedPrimary upgrades a mounted primary that lacks pages, and has a tablespace and commits of its own. A stock
// server gets the same statements.
func testReleasedPrimary(t *testing.T, release string, nodes int) {
	lost, twin := newPrimary(t), newPrimary(t)
	for _, s := range []*pgtest.Server{lost, twin} {
		s.MustSQL(t, "postgres", fmt.Sprintf("create tablespace fast location '%s'", dirOfServer(t, s, "")),
			wideTable("plain", 2000, 10), wideTable("shortened", 200, 10), wideTable("emptied", 200, 10),
			"set default_tablespace = fast", wideTable("spaced", 2000, 10))
	}
	r := newReleasedMount(t, release, nodes, lost)
	r.stock = twin
	r.tables = []string{"plain", "shortened", "emptied", "spaced", "own"}
	noError(t, lost.Kill9(t.Context()))
	makeRoom := r.mountIncomplete()
	r.server = r.startServer(lost.Port())
	onBranch(t, r.node, 2, 2)

	onBoth := func(statements ...string) {
		r.server.MustSQL(t, "postgres", statements...)
		twin.MustSQL(t, "postgres", statements...)
	}
	next := 0
	commit := func() { // to pages that were not read before: some end up in the overlay, and some only in the WAL
		const update = "update %s set version = version + 1 where id between %d and %[2]d + 20"
		onBoth(fmt.Sprintf(update, "plain", next), fmt.Sprintf(update, "spaced", next), "checkpoint",
			fmt.Sprintf(update, "plain", next+50), fmt.Sprintf(update, "spaced", next+50))
		next += 256
	}
	onBoth("delete from shortened where id >= 100", "vacuum shortened", "truncate emptied", "set default_tablespace = fast", wideTable("own", 100, 10))
	commit()
	r.checkStore()
	r.upgrade(commit)
	r.upgradeMount()
	commit()
	r.wantRows(r.server, "true")
	if overlay.Complete(r.overlay()) {
		t.Fatal("all pages had arrived: this proves nothing")
	}

	makeRoom()
	r.awaitAllPages()
	r.checkRestore(r.node, caughtUp(t, r.node, r.server))
	noError(t, r.server.Stop(t.Context(), pgtest.Fast))
	if state := r.restore("--unmount").State; state != "ordinary" {
		t.Fatalf("after --unmount the directory is %s", state)
	}
	noError(t, r.server.StartAgain(t.Context()))
	r.wantRows(r.server, "true")
	_, err := r.server.Amcheck(t.Context())
	noError(t, err)
}

// testReleasedReplica upgrades a small replica that has evicted pages.
func testReleasedReplica(t *testing.T, release string, nodes int) {
	r := newReleasedReplica(t, release, nodes)
	r.replay(wideTable("wide", releasedReplicaPages, 10))
	r.awaitEviction("wide")
	r.upgradeNodes()
	r.checkUpgradedMount()
}

// testReleasedEviction also requires that pages are still evicted when the mount's process is replaced, and that some of them
// differ from the nodes' version. Only the replicas of release 0.6 keep such differences for hint bits.
func testReleasedEviction(t *testing.T, release string, nodes int) {
	const hinted = 1000 // pages, which fit into the replica's buffers
	r := newReleasedReplica(t, release, nodes, "--data-checksums")
	// Hint bits that the replica sets in a dirty page change its checksum, so eviction must keep them. No checkpoint may
	// clean the pages first, or make the primary log its own hints. A standby sets hints only for commits before its
	// minimum recovery point, which the replay of a dropped table advances.
	reconfigure(t, r.stock, "max_wal_size", "1GB")
	waitValue(t, r.stock, "show max_wal_size", "1GB")
	r.replay(wideTable("wide", hinted, 10) + "; select pg_switch_wal()")
	r.stock.MustSQL(t, "postgres", "update wide set version = -1", "create table dropped ()", "drop table dropped")
	awaitReplay(r.t, r.server, r.stock)
	r.wantRows(r.server, "true")
	reconfigure(t, r.stock, "max_wal_size", "32MB")
	waitValue(t, r.stock, "show max_wal_size", "32MB")
	r.replay(fmt.Sprintf("insert into wide select i, 0, repeat(md5(i::text), 24) from generate_series(%d, %d) i", hinted, releasedReplicaPages-1))
	r.awaitEviction("wide")
	r.evictDifferingPages("wide")
	r.upgradeNodes()
	evicted, differing := r.evictedPages("wide")
	t.Logf("the earlier release has evicted %d pages, of which %d differ from the nodes'", evicted, differing)
	if evicted < releasedReplicaPages/8 || differing == 0 {
		t.Fatal("too few pages: this proves nothing")
	}
	r.checkUpgradedMount()
}

// releasedReplica is a mounted standby with --disk. Its primary is the stock server.
type releasedReplica struct{ *releasedMount }

// releasedReplicaPages is the size of a table that makes the replica evict pages.
const releasedReplicaPages = 24_000

func newReleasedReplica(t *testing.T, release string, nodes int, initdbArgs ...string) releasedReplica {
	settings := primarySettings(map[string]string{"max_wal_size": "32MB", "min_wal_size": "32MB", "checkpoint_warning": "0", "autovacuum": "off"})
	primary := pgtest.New(t, pgtest.Config{Settings: settings, InitdbArgs: initdbArgs})
	primary.MustSQL(t, "postgres", "select pg_create_physical_replication_slot('small', true)")
	r := newReleasedMount(t, release, nodes, primary)
	r.tables = []string{"wide"}
	r.mount("--standby", "--disk", "256MB", "--primary", primary.ConnString("postgres"))
	appendTo(t, filepath.Join(r.dir, "postgresql.auto.conf"), "primary_slot_name = 'small'\n")
	r.server = r.startServer(freePort(t))
	return releasedReplica{r}
}

// replay ends with a restartpoint, which keeps a recovery from writing the pages again.
func (r releasedReplica) replay(statement string) {
	r.stock.MustSQL(r.t, "postgres", statement, "checkpoint")
	awaitReplay(r.t, r.server, r.stock)
	r.server.MustSQL(r.t, "postgres", "checkpoint")
}

func (r releasedReplica) awaitEviction(table string) {
	file := filepath.Join(r.overlay(), mustQuery(r.t, r.stock.URI("postgres"), "select pg_relation_filepath('"+table+"')"))
	eventually(r.t, "the replica evicts pages of "+table, func() (bool, string) {
		local := allocatedPages(file)
		return local < releasedReplicaPages*3/4, fmt.Sprint(local, " are local")
	})
}

// evictDifferingPages adds tables until the replica has evicted pages of a table that differ from the nodes'. The clock sweep
// may have passed those pages while they were still dirty, or newer than the base, and returns to them only under pressure.
func (r releasedReplica) evictDifferingPages(table string) {
	for _, filler := range []string{"filler1", "filler2", "filler3"} {
		if _, differing := r.evictedPages(table); differing > 0 {
			return
		}
		r.t.Logf("no evicted page differs yet; adding %s", filler)
		r.replay(wideTable(filler, releasedReplicaPages, 10))
		r.awaitEviction(filler)
	}
}

// evictedPages counts a table's evicted pages, and those of them with a difference.
func (r *releasedMount) evictedPages(table string) (evicted, differing int) {
	files, err := overlay.ReadEvictions(r.overlay())
	noError(r.t, err)
	if len(files) == 0 {
		return r.evictedPagesInMapFiles(table)
	}
	counts := files[forkOf(r.t, r.server, table)]
	return counts.Pages, counts.Differing
}

// evictedPagesInMapFiles is evictedPages for releases 0.6 and 0.7, which have a file for each page map.
func (r *releasedMount) evictedPagesInMapFiles(table string) (evicted, differing int) {
	const mapHeader, stateEvicted, entrySize, lengthOffset = 512, 2, 16, 12
	const mapName = "select concat_ws('.', dattablespace, oid, pg_relation_filenode('%s'), 0, 0) from pg_database where datname = 'postgres'"
	path := filepath.Join(r.overlay(), ".everpage", "pages", mustQuery(r.t, r.server.URI("postgres"), fmt.Sprintf(mapName, table)))
	pageMap, err := os.ReadFile(path)
	noError(r.t, err)
	differences, err := os.ReadFile(path + ".diff")
	noError(r.t, err)
	for block, state := range pageMap[mapHeader:] {
		if state != stateEvicted {
			continue
		}
		evicted++
		if binary.BigEndian.Uint32(differences[block*entrySize+lengthOffset:]) > 0 {
			differing++
		}
	}
	return evicted, differing
}

func (r releasedReplica) upgradeNodes() {
	next := 0
	r.upgrade(func() {
		r.replay(fmt.Sprintf("update wide set version = 1 where id between %d and %[1]d + 20", next))
		next += 256
		r.wantRows(r.server, fmt.Sprint("id < ", next))
	})
}

func (r releasedReplica) checkUpgradedMount() {
	r.upgradeMount()
	r.wantRows(r.server, "true")

	// This release moves the base, to which the old differences refer.
	r.replay("update wide set version = 2 where id % 50 = 0; " + wideTable("later", releasedReplicaPages, 10))
	r.awaitEviction("later")
	r.tables = append(r.tables, "later")
	r.crashMount(r.server)
	r.wantRows(r.server, "true")
}
