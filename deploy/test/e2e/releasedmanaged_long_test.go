//go:build long

package e2e

// This file upgrades "everpage primary" from release 0.8, in which the nodes logged in to its server.

import (
	"strings"
	"testing"

	"everpage/deploy/test/nodetest"
	pb "everpage/pageapi/pagepb/everpage/v1"
)

// newReleasedManaged returns a database that an earlier release has created, with that release's nodes and holder.
func newReleasedManaged(t *testing.T, release string, nodes int) *managed {
	m := managedWithoutNodes(t)
	config := nodetest.Config{Binary: release, Data: t.TempDir(), Args: append([]string{"--shards", "8"}, m.args...)}
	cluster, err := nodetest.StartCluster(t.Context(), nodes, config, nil)
	noError(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			for _, n := range cluster.Nodes {
				log := n.Log()
				t.Logf("log of the node at %s:\n%s", n.Address(), log[max(0, len(log)-12000):])
			}
		}
		noError(t, cluster.Close())
	})
	m.nodes = cluster.Nodes
	m.useMajor(15)
	m.makeToken()
	c := m.newAgent()
	c.Binary = release
	m.createOn(c)
	return m
}

// wantUpgraded requires that the nodes no longer log in. The role of release 0.8 remains until the user drops it.
func (m *managed) wantUpgraded() {
	m.t.Helper()
	m.must("drop owned by everpage", "drop role everpage")
	m.wantNoLogin()
	m.wantCommits()
	m.node().Must(m.t, "backup", "now")
	m.node().Must(m.t, "verify")
}

// testRollingManaged follows the guide under load: the nodes, the spare, and then the primary.
func testRollingManaged(t *testing.T, release string) {
	m := newReleasedManaged(t, release, 3)
	holder, spare := m.agents[0], m.newAgent()
	m.must("alter system set wal_level = logical")
	noError(t, holder.Stop())
	noError(t, holder.Start())
	spare.Binary = release
	directory := m.awaitHolder(holder)
	m.startSpare(spare)
	m.must(createPhysicalSlot, "alter system set work_mem = '7MB'", "create table log (i int)", createCDCSlot, "insert into log values (1)")
	m.startLoad()
	for _, n := range m.nodes {
		upgradeNode(t, n)
		waitState(t, n, "streaming", "")
		m.wantCommits()
	}
	wantText(t, diagnosed(t, m.node(), "failover", "could not take over").Cause, "install release 0.9")

	noError(t, spare.Stop())
	spare.Binary = everpage
	m.startSpare(spare)
	m.wantCommits()
	if m.awaitHolder(holder) != directory {
		t.Fatal("the primary has moved before its own upgrade")
	}

	noError(t, holder.Stop())
	holder.Binary = everpage
	m.startSpare(holder)
	directory = m.awaitHolder(spare)
	m.wantUpgraded()
	want(t, m.url(), userSlots, "cdc replica")
	want(t, m.url(), "show work_mem", "7MB")
	m.awaitDirectories(holder, 0)
	healthy(t, m.node(), "after the upgrade")
	if moves := strings.Count(spare.Log(), "mounted the successor"); moves != 1 || m.awaitHolder(spare) != directory {
		t.Errorf("the upgrade has taken %d moves", moves)
	}

	noError(t, spare.KillMachine())
	m.awaitHolder(holder)
	m.wantCommits()
	want(t, m.url(), countDecoded, "1")
}

// testReleasedManaged upgrades a single machine whose server was shut down cleanly, before or after the upgrade of its node.
func testReleasedManaged(t *testing.T, release string, stopsFirst bool) {
	m := newReleasedManaged(t, release, 1)
	c := m.agents[0]
	directory := m.awaitHolder(c)
	m.must(createPhysicalSlot, "alter system set work_mem = '7MB'")
	m.startLoad()
	m.wantCommits()
	if stopsFirst {
		noError(t, c.Stop())
		upgradeNode(t, m.nodes[0])
	} else {
		upgradeNode(t, m.nodes[0])
		m.wantCommits()
		noError(t, c.Stop())
	}
	m.awaitView("the lock is free", func(v *pb.PrimaryView) bool { return v.Holder == nil })

	c.Binary = everpage
	noError(t, c.Start())
	_, directory = m.awaitOtherDirectory(directory)
	m.wantUpgraded()
	want(t, m.url(), userSlots, "replica")
	want(t, m.url(), "show work_mem", "7MB")
	m.awaitDirectories(c, 1)

	noError(t, c.Stop())
	noError(t, c.Start())
	if m.awaitHolder(c) != directory {
		t.Error("the new directory was not resumed")
	}
	m.wantCommits()
}

// TestUpgradeOfEverpagePrimary begins with release 0.8.
func TestUpgradeOfEverpagePrimary(t *testing.T) {
	release := releaseBefore(t, "0.8")
	t.Run("rolling", func(t *testing.T) { testRollingManaged(t, release) })
	t.Run("single machine", func(t *testing.T) { testReleasedManaged(t, release, false) })
	t.Run("single machine that stops first", func(t *testing.T) { testReleasedManaged(t, release, true) })
}
