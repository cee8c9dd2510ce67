package backup

import (
	"slices"
	"testing"

	"everpage/wal/pg"
)

func TestVerifierReportsWhatTheBackupLacks(t *testing.T) {
	a := newAging(t)
	a.grow(60)
	a.step()
	v := &Verifier{Source: NewSource(a.objects, a.registry), Store: a.objects}
	oldest := a.s.Oldest(testBranch)
	const beforeBackup = firstLSN - 8
	for _, needs := range []Needs{{After: beforeBackup, To: a.lsn}, {After: oldest, To: a.lsn + 8}} {
		if _, err := v.Verify(t.Context(), testBranch, 0, needs); err == nil {
			t.Errorf("a backup from %s to %s satisfies %+v", oldest, a.lsn, needs)
		}
	}
	unserved, err := v.Verify(t.Context(), testBranch, 0, Needs{Horizon: oldest, To: a.lsn, Pins: []pg.LSN{beforeBackup, a.lsn}})
	if err != nil || !slices.Equal(unserved, []pg.LSN{beforeBackup}) {
		t.Errorf("the unserved pins are %v: %v", unserved, err)
	}
}
