//go:build long

package e2e

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/s3test"
	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/wal/pg"
)

var (
	smallPrimaryFaults = flag.Int("small-primary-faults", 100, "number of faults in TestSmallPrimaryUnderFaults")
	smallPrimaryOnly   = flag.String("small-primary-only", "", "regular expression for the names of those faults")
)

// smallPrimary is a primary with --disk whose database is three times as large. It moves between two machines.
type smallPrimary struct {
	storm    // its site, server and only entry of servers are those of the current primary
	load     *auditedLoad
	reader   *cachedReader
	store    *s3test.Server
	nodeArgs [][]string
	machine  *primaryMachine
	spare    *primaryMachine
	moves    int
	logRead  int    // bytes of the primary's log that were checked
	archive  string // directory of the primaries' archive_command
	stock    string // base backup of the first primary, which only stock PostgreSQL has touched
}

// TestSmallPrimaryUnderFaults evicts pages before each fault. Afterwards the primary must have all confirmed commits,
// move its base, return to its limit, and report no mismatch. It must never log an I/O error, nor a lack of space in a
// fault that cannot fill the disk. In the end, a stock standby that has replayed the primaries' own WAL archive must
// have the same rows in the same places.
func TestSmallPrimaryUnderFaults(t *testing.T) {
	p := newSmallPrimary(t, pgtest.DefaultMajor)
	p.run(p.drawSchedule(*smallPrimaryFaults, *smallPrimaryOnly))
}

func TestSmallPrimaryOnEachMajor(t *testing.T) {
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(int(major)), func(t *testing.T) {
			p := newSmallPrimary(t, int(major))
			p.run(p.drawSchedule(5, "^(overlap|node-outage|clean-move|crash-move|lost-nodes-and-power)$"))
		})
	}
}

func newSmallPrimary(t *testing.T, major int) *smallPrimary {
	p := &smallPrimary{archive: sharedDirectory(t), stock: filepath.Join(sharedDirectory(t), "stock")}
	p.t = t
	p.random = randtest.New(t)
	p.startFirstPrimary(major)
	p.startCluster()
	p.machine = newPrimaryMachine(t, p.node, p.primary)
	p.spare = newPrimaryMachine(t, p.node, p.primary)
	t.Cleanup(p.logCluster)
	p.load = startSweepingLoad(t, p.primary.ConnString("postgres"), p.random.Uint64())
	p.reader = startCachedReader(p.load)
	noError(t, p.load.verdict(t))
	noError(t, p.primary.Stop(withPatience(t), pgtest.Fast))
	p.takeOver()
	return p
}

func (p *smallPrimary) startFirstPrimary(major int) {
	t := p.t
	config := smallPrimaryConfig(t, pgtest.IdempotentArchiveSettings(p.archive))
	config.Major = major
	checksums := p.random.IntN(2) == 0
	switch {
	case checksums:
		config.InitdbArgs = append(config.InitdbArgs, "--data-checksums")
	case major >= 18:
		config.InitdbArgs = append(config.InitdbArgs, "--no-data-checksums")
	}
	p.primary = pgtest.New(t, config)
	p.primary.MustSQL(t, "postgres", "create role nodes superuser login")
	createSweptTables(t, p.primary)
	noError(t, p.primary.Basebackup(t.Context(), p.stock))
	size := mustQuery(t, p.primary.URI("postgres"), "select pg_size_pretty(pg_database_size('postgres'))")
	t.Logf("the database has %s; data checksums: %v", size, checksums)
	setSynchronous(t, p.primary, "ANY 2 (node1, node2, node3)")
}

func (p *smallPrimary) startCluster() {
	t := p.t
	p.store = s3test.New(t, t.TempDir())
	noError(t, p.store.Bucket("history"))
	config := nodetest.Config{
		Binary: everpage, Data: t.TempDir(), Env: append(p.store.Env(), "EVERPAGE_TEST_SPEEDUP=5"),
		Args: []string{"--shards", "2", "--dead-after", "1h", "--store", p.store.URL("history", "cluster"), "--backup-every", "30s", "--gc-grace", "10s"},
	}
	cluster, err := nodetest.StartCluster(t.Context(), 3, config, func(_ int, c *nodetest.Config) {
		for _, name := range []string{"--raft", "--gossip"} { // all nodes may restart at once
			c.Args = append(c.Args, name, fmt.Sprint("127.0.0.1:", freePort(t)))
		}
		p.nodeArgs = append(p.nodeArgs, slices.Clip(c.Args))
	})
	noError(t, err)
	t.Cleanup(func() { _ = cluster.Close() })
	for _, n := range cluster.Nodes {
		p.nodes = append(p.nodes, &stormNode{Node: n})
	}
	p.node = cluster.Nodes[0]
	p.node.Must(t, "attach", strings.Replace(p.primary.ConnString("postgres"), "user=postgres", "user=nodes", 1), "--wait", "--quiet")
	p.awaitReplicas()
	p.node.Must(t, "retention", "set", "1MB")
	p.node.Must(t, "backup", "now")
}

func (p *smallPrimary) awaitReplicas() {
	p.t.Helper()
	settled(p.t, p.node, map[string]int{"node1": 2, "node2": 2, "node3": 2})
}

func (p *smallPrimary) logCluster() {
	if !p.t.Failed() {
		return
	}
	for i, n := range p.nodes {
		p.t.Logf("log of node%d:\n%s", i+1, n.Log())
	}
}

// run inflicts faults on a primary that has evicted pages. After each, it must commit and evict again.
func (p *smallPrimary) run(schedule []primaryFault) {
	t := p.t
	for i, fault := range schedule {
		p.ensureEviction()
		began := time.Now()
		t.Logf("%s fault %d: %s, with %d commits and %d evicted pages",
			began.Format(time.TimeOnly), i+1, fault.name, p.load.commits.Len(), countEvicted(t, p.dir))
		fault.inflict(p)
		noError(t, p.load.verdict(t))
		p.checkLog(fault.forbidden)
		p.awaitBase()
		recent, longest := p.reader.takeRecent()
		t.Logf("the longest read of a cached row took %s, and %s in the whole test so far", recent, longest)
		if t.Failed() {
			t.FailNow()
		}
	}
	p.ensureEviction()
	p.primary.MustSQL(t, "postgres", "vacuum wide")
	p.collectBeyond(p.awaitBase())
	noError(t, p.load.verdict(t))
	p.load.clients.Stop()
	t.Logf("%d commits, %d audits, %d statements without space", p.load.commits.Len(), p.load.audits.Load(), p.load.noSpace.Load())
	p.checkContents()
}

// sweep changes so many pages at full speed.
func (p *smallPrimary) sweep(pages int) {
	p.t.Helper()
	_, err := p.primary.SQL(withPatience(p.t), "postgres", fmt.Sprintf("select sweep() from generate_series(1, %d)", pages/sweepStep))
	noError(p.t, err)
}

// ensureEviction writes until the primary has evicted pages.
func (p *smallPrimary) ensureEviction() {
	p.t.Helper()
	for written := 0; countEvicted(p.t, p.dir) < leastEvicted; written += 1024 {
		if written >= sweptRows {
			p.t.Fatalf("hardly any of %d written pages were evicted:\n%s", written, p.node.Must(p.t, "status"))
		}
		p.sweep(1024)
	}
}

// awaitBase waits until the base has reached the current end of the WAL, and returns that LSN.
func (p *smallPrimary) awaitBase() pg.LSN {
	t := p.t
	t.Helper()
	end := flushed(t, p.primary)
	_, err := p.primary.SQL(withPatience(t), "postgres", "checkpoint")
	noError(t, err)
	awaitLease(t, p.node, p.dir, fmt.Sprintf("the base reaches %s, and the primary is within its limit", end), func(l *pb.LeaseStatus) bool {
		if mismatch := l.GetMount().GetReport().GetMismatch(); mismatch != "" {
			t.Fatalf("the mount reports a mismatch: %s", mismatch)
		}
		return isWithinLimit(l) && pg.LSN(l.Lsn) >= end && !l.Mount.Superseded
	})
	return end
}

// collectBeyond waits until the horizon has passed an LSN, and collects the garbage in the object store.
func (p *smallPrimary) collectBeyond(at pg.LSN) {
	p.t.Helper()
	p.node.Must(p.t, "backup", "now")
	awaitHorizon(p.t, p.node, at)
	p.node.Must(p.t, "gc")
}

// Patterns of what the primary must not log.
const (
	logsDamage  = `Input/output error|invalid page|verification failed|unexpected data beyond|read only \d+ of|unexpected zero page`
	logsRefusal = logsDamage + `|No space left`
	logsFailure = logsRefusal + `|PANIC|terminated by signal|could not (read|write|extend|fsync)`
)

// checkLog checks what the primary has logged since the last call.
func (p *smallPrimary) checkLog(forbidden string) {
	p.t.Helper()
	log := textOfFile(p.t, p.primary.LogFile())
	if line := regexp.MustCompile(".*(" + forbidden + ").*").FindString(log[p.logRead:]); line != "" {
		p.t.Fatalf("the primary has logged: %s", line)
	}
	p.logRead = len(log)
}

// checkContents checks all rows and indexes, and compares them with a stock standby that replays the whole test.
func (p *smallPrimary) checkContents() {
	t := p.t
	dropCachesBelow(p.dir)
	want(t, p.primary.URI("postgres"), sweptRowsAreRight(0, 1), "t")
	p.load.checkAll(t, p.primary)
	checkMixedIndexes(t, p.primary)
	small := digestOfDump(t, p.primary)
	end := p.awaitBase()
	finishSegment(t, p.primary)
	p.checkLog(logsFailure)

	noError(t, os.WriteFile(filepath.Join(p.stock, "standby.signal"), nil, 0o600))
	settings := map[string]string{"restore_command": "cp " + p.archive + "/%f %p", "shared_buffers": "512MB", "max_wal_size": "1GB"}
	standby := p.openServer(p.stock, 0, settings)
	noError(t, standby.WaitReplayed(t.Context(), end.String()))
	stock := digestOfDump(t, standby)
	if small != stock {
		t.Errorf("the primary has:\n%s", small)
	}
	t.Logf("at %s, the stock standby has:\n%s", end, stock)
}

func (p *smallPrimary) openServer(dir string, port int, settings map[string]string) *pgtest.Server {
	p.t.Helper()
	return openServer(p.t, dir, pgtest.Config{Major: p.primary.Major(), Port: port, Settings: settings, ReadyTimeout: patience})
}
