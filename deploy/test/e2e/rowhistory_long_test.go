//go:build long

package e2e

import (
	"fmt"
	"testing"

	"everpage/wal/pg"
)

func TestRowHistoryOnEachMajor(t *testing.T) {
	for _, major := range pg.Majors() {
		t.Run(fmt.Sprint(int(major)), func(t *testing.T) { checkRowHistory(t, int(major)) })
	}
}

func TestRowHistoryInEachSituation(t *testing.T) {
	inEachSituation(t, rowHistorySettings, func(t *testing.T, situation *situation) {
		s := &rowHistoryScene{node: situation.node, primary: situation.primary}
		s.primary.MustSQL(t, "postgres", "create database shop")
		s.primary.MustSQL(t, "shop", rowAuditSchema, "vacuum freeze orders")
		oldest := caughtUp(t, s.node, s.primary)
		s.writeOrders(t)
		s.writeOthers(t)
		rows := s.auditedRows(t)
		situation.happen(oldest)
		branches := 1
		if situation.primary != s.primary { // after a failover, the history continues on another branch
			s.primary, branches = situation.primary, 2
			s.primary.MustSQL(t, "shop", "begin", "savepoint a", "update orders set n = n + 1 where id = 42", "commit", "delete from events")
			s.writeBusy(t)
			rows = s.auditedRows(t)
			caughtUp(t, s.node, s.primary)
		}
		s.read(t, situation.node)
		s.compareRows(t, rows, "--from", oldest.String())
		t.Run("leases", func(t *testing.T) { s.checkLeases(t, branches) })
	})
}
