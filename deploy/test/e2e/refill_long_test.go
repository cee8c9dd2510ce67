//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/pg"
)

const refillMessage = "discarded the outdated history"

// absence is a cluster of three nodes whose third misses some WAL.
type absence struct {
	t       *testing.T
	primary *pgtest.Server
	nodes   []*nodetest.Node
	away    *nodetest.Node
	digests map[pg.LSN]uint64 // of all pages, taken while the third node was down
}

func newAbsence(t *testing.T, source string, args ...string) *absence {
	t.Helper()
	shortenTimers(t)
	a := &absence{t: t, digests: map[pg.LSN]uint64{}}
	a.primary = pgtest.New(t, pgtest.Config{
		InitdbArgs: []string{"--wal-segsize=1"}, Settings: primarySettings(map[string]string{"wal_keep_size": "0", "autovacuum": "off"}),
	})
	fillTables(t, a.primary, 1000)
	for _, n := range newCluster(t, 3, append([]string{"--shards", "3", "--wal-keep-size", "1MB"}, args...)...) {
		a.nodes = append(a.nodes, n.Source(source))
	}
	a.away = a.nodes[2]
	attach(t, a.nodes[0], a.primary)
	a.awaitReplicas()
	return a
}

func (a *absence) awaitReplicas() {
	a.t.Helper()
	caughtUp(a.t, a.away, a.primary)
	settled(a.t, a.away, map[string]int{"node1": 3, "node2": 3, "node3": 3})
}

// write fills some segments, and returns their end once the first two nodes have it.
func (a *absence) write() pg.LSN {
	a.t.Helper()
	for i := range 4 {
		a.primary.MustSQL(a.t, "postgres", fmt.Sprintf("update f%d set v = md5(v) where i %% 3 = 0", i), "select pg_switch_wal()")
	}
	at := caughtUp(a.t, a.nodes[0], a.primary)
	waitReadable(a.t, a.nodes[1], at)
	return at
}

func (a *absence) record(at pg.LSN) {
	a.t.Helper()
	digest, _, err := a.nodes[0].Digest(a.t.Context(), at)
	noError(a.t, err)
	a.digests[at] = digest
}

// expireWAL waits until neither the primary nor the first two nodes have the WAL that the third needs next.
func (a *absence) expireWAL() {
	a.t.Helper()
	a.primary.MustSQL(a.t, "postgres", "select pg_drop_replication_slot(slot_name) from pg_replication_slots where slot_name like '%node3'")
	a.write()
	needed := slices.Max(a.segments(a.away))
	for _, n := range a.nodes[:2] {
		eventually(a.t, "segment "+needed+" is trimmed", func() (bool, string) {
			kept := a.segments(n)
			return !slices.Contains(kept, needed), fmt.Sprint(kept)
		})
	}
	a.primary.MustSQL(a.t, "postgres", "checkpoint")
}

// segments lists the names of the WAL segments in a node's spool.
func (a *absence) segments(n *nodetest.Node) (names []string) {
	for _, dir := range []string{"spool", "sources/*/spool"} {
		paths, err := filepath.Glob(filepath.Join(n.Data(), dir, strings.Repeat("[0-9A-F]", 24)))
		noError(a.t, err)
		for _, path := range paths {
			names = append(names, filepath.Base(path))
		}
	}
	return names
}

// comeBack starts the third node, and waits until it is a full replica after one refill.
func (a *absence) comeBack() {
	a.t.Helper()
	noError(a.t, a.away.StartAgain(a.t.Context()))
	a.checkDigests() // reads are right while it is behind
	eventually(a.t, "node3 refills itself", func() (bool, string) { return strings.Contains(a.away.Log(), refillMessage), "" })
	a.awaitReplicas()
	if got := strings.Count(a.away.Log(), refillMessage); got != 1 {
		a.t.Errorf("node3 refilled itself %d times, want once", got)
	}
}

func (a *absence) checkDigests() {
	a.t.Helper()
	for at, want := range a.digests {
		eventually(a.t, "the pages can be read", func() (bool, string) { // the node may be restarting
			got, _, err := a.away.Digest(a.t.Context(), at)
			if err == nil && got != want {
				a.t.Errorf("the pages at %s differ", at)
			}
			return err == nil, fmt.Sprint(err)
		})
	}
}

// checkAlone compares the third node's own pages with the recorded ones, and with the primary.
func (a *absence) checkAlone() {
	a.t.Helper()
	a.nodes[0].Kill9()
	a.nodes[1].Kill9()
	a.checkDigests()
	compareStopped(a.t, a.away, a.primary)
}

func TestRefillInEachSituation(t *testing.T) {
	t.Run("a named source with a branch", func(t *testing.T) {
		a := newAbsence(t, "shop")
		endpoint := newEndpoint(t, a.nodes[0], "--branch-idle", "1s")
		uri := endpoint.branch(a.nodes[0], "create", "dev")
		mustQuery(t, uri, "with gone as (delete from f0 where i > 10 returning i) select count(*) from gone")
		waitBranch(t, a.nodes[0], "dev", "asleep")
		noError(t, a.away.Stop())
		a.record(a.write())
		a.expireWAL()
		a.comeBack()
		a.nodes[1].Kill9() // the branch now needs node3
		want(t, uri, "with gone as (delete from f0 returning i) select count(*) from gone", "10")
		waitBranch(t, a.nodes[0], "dev", "asleep")
		a.checkAlone()
	})

	t.Run("the only replica is kept", func(t *testing.T) {
		a := newAbsence(t, "", "--dead-after", "1h")
		a.record(a.write())
		caughtUp(t, a.away, a.primary)
		a.away.Must(t, "cluster", "set", "replicas", "1")
		settled(t, a.away, map[string]int{"node1": 1, "node2": 1, "node3": 1})
		noError(t, a.away.Stop())
		a.write()
		a.expireWAL()
		noError(t, a.away.StartAgain(t.Context()))
		eventually(t, "doctor names the obstacle", func() (bool, string) {
			report := a.nodes[0].Run(t.Context(), "doctor").Stdout
			return strings.Contains(report, "only full replica"), report
		})
		a.checkDigests()
	})
}
