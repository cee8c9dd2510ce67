//go:build long

package e2e

import (
	"fmt"
	"slices"
	"testing"

	"everpage/deploy/postgres"
	"everpage/deploy/test/pgtest"
	"everpage/deploy/test/rowtest"
)

func TestRowsOnEachMajor(t *testing.T) {
	for major := postgres.Oldest; major <= postgres.Newest; major++ {
		for _, level := range []string{"logical", "replica"} {
			t.Run(fmt.Sprintf("%d-%s", major, level), func(t *testing.T) {
				t.Parallel()
				rowsOnOneNode(t, major, level, 0)
			})
		}
	}
}

func TestRowsOnThreeNodes(t *testing.T)      { rowsIn(t, onThreeNodes) }
func TestRowsAfterCollection(t *testing.T)   { rowsIn(t, afterCollection) }
func TestRowsFromTheStoreAlone(t *testing.T) { rowsIn(t, fromTheStoreAlone) }

func TestRowsBeyondLocalHistory(t *testing.T) { rowsIn(t, beyondLocalHistory) }

// rowsIn checks the whole workload in a situation. Collection passes the first write of a transaction that commits later.
func rowsIn(t *testing.T, setUp func(*testing.T, map[string]string) *situation) {
	t.Parallel()
	s := setUp(t, rowsSettings("logical"))
	p := newRowsProof(t, s.primary)
	commits := p.run(s.primary, rowsWorkload)
	s.happen(commits[0].After)
	p.check(s.node, commits, 0)
}

// TestRowsAcrossFailover runs half of the traps on each side of a failover. The new primary reuses the IDs of
// transactions that were lost, and those remain readable on the old branch.
func TestRowsAcrossFailover(t *testing.T) {
	t.Parallel()
	servers, n := newPair(t, pgtest.DefaultMajor, rowsSettings("logical")), newNode(t)
	servers.primary.MustSQL(t, "postgres", "create table log (i int)")
	p := newRowsProof(t, servers.primary)
	n.Must(t, "attach", servers.conninfo(), "--wait", "--quiet")
	before := p.run(servers.primary, rowtest.Phase{WarmUp: 3, Traps: 0.5, Random: 5})
	servers.cut()
	lost := p.run(servers.primary, rowtest.Phase{Random: 8})
	caughtUp(t, n, servers.primary)
	noError(t, servers.primary.Stop(t.Context(), pgtest.Fast))
	servers.promote()
	onBranch(t, n, 2, 2)
	after := p.run(servers.primary, rowtest.Phase{Traps: 1, Random: 8})
	caughtUp(t, n, servers.primary)
	p.check(n, slices.Concat(before, after), 0)
	p.check(n, slices.Concat(before[len(before)-1:], lost), 6, "--branch", "1")
}
