//go:build long

package e2e

import (
	"fmt"
	"strings"
	"testing"
)

func TestRefillInEachSituation(t *testing.T) {
	t.Run("a named source with a branch", func(t *testing.T) {
		a := newAbsence(t, "shop")
		endpoint := newEndpoint(t, a.nodes[0], "--branch-idle", "1s")
		uri := endpoint.branch(a.nodes[0], "create", "dev")
		mustQuery(t, uri, "with gone as (delete from f0 where i > 10 returning i) select count(*) from gone")
		waitBranch(t, a.nodes[0], "dev", "asleep")
		a.must(a.away.Stop())
		a.record(a.write())
		a.expireWAL()
		a.comeBack(1)
		a.nodes[1].Kill9() // the branch now needs node3
		want(t, uri, "with gone as (delete from f0 returning i) select count(*) from gone", "10")
		waitBranch(t, a.nodes[0], "dev", "asleep")
		a.checkAlone()
	})

	t.Run("streaming from peers", func(t *testing.T) {
		a := newAbsence(t, "", "--direct", "1")
		a.away.Kill9()
		a.record(a.write())
		a.expireWAL()
		a.comeBack(1)
		a.checkAlone()
	})

	t.Run("the archive has the WAL", func(t *testing.T) {
		a := newAbsence(t, "", "--direct", "1", "--store", "file://"+t.TempDir(), "--archive-every", "300ms")
		a.away.Kill9()
		at := a.write()
		a.record(at)
		a.primary.MustSQL(t, "postgres", "select pg_switch_wal()", "select txid_current()")
		waitValue(t, a.primary, fmt.Sprintf("select count(*) from pg_replication_slots where slot_name ~ 'hold' and restart_lsn >= '%s'", at), "1")
		a.expireWAL()
		a.comeBack(0)
		a.checkAlone()
	})

	t.Run("the only replica is kept", func(t *testing.T) {
		a := newAbsence(t, "")
		a.record(a.write())
		caughtUp(t, a.away, a.primary)
		a.away.Must(t, "cluster", "set", "replicas", "1")
		settled(t, a.away, map[string]int{"node1": 1, "node2": 1, "node3": 1})
		a.must(a.away.Stop())
		a.write()
		a.expireWAL()
		a.must(a.away.StartAgain(t.Context()))
		eventually(t, "doctor names the obstacle", func() (bool, string) {
			report := a.nodes[0].Run(t.Context(), "doctor").Stdout
			return strings.Contains(report, "only full replica"), report
		})
		a.checkDigests()
	})
}
