package fsm

import (
	"bytes"
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// The horizon passes leases of one moment, and no others.
func TestLeaseOfOneMoment(t *testing.T) {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Importer: "a", Main: true})
	pins := func(branch uint32, want ...pg.LSN) {
		t.Helper()
		if got := l.s.Pins(branch); !slices.Equal(got, want) {
			t.Fatalf("lineage %d has the pins %v, want %v", branch, got, want)
		}
	}
	old := l.must(&command.Lease{Branch: 1, LSN: 1500, Seconds: 9}).(uint64)
	if b, err := l.s.Encode(); err != nil || bytes.Contains(b, []byte("Moment")) || bytes.Contains(b, []byte("Owner")) || bytes.Contains(b, []byte("ExpiresUS")) {
		t.Fatalf("an older release can't read the state: %s, %v", b, err)
	}
	l.must(&command.SetBranch{Number: 2, Parent: 1, Fork: 3000, Timeline: 2, Imported: true, Main: true})
	moment := l.must(&command.Lease{Branch: 2, LSN: 1200, Seconds: 9, Moment: true, Owner: "ann"}).(uint64)
	l.must(&command.PlanHorizon{Branch: 1, LSN: 2000})
	l.refused(&command.ApplyHorizon{Branch: 1, LSN: 2000}, "a lease pins")
	l.must(&command.ApplyHorizon{Branch: 1, LSN: 1500})
	l.s.Format = LeaseFormat - 1 // as in a cluster that was upgraded
	l.refused(&command.PutNode{ID: "old", Name: "old", PageAddress: "old", Format: LeaseFormat - 1}, "run the newer release")
	l.must(&command.Lease{Renew: moment, Seconds: 9, Owner: "bob"})
	if got := l.s.Lease(moment); !got.Moment || got.Owner != "ann" {
		t.Fatalf("a renewal has changed the lease: %+v", got)
	}
	l.must(&command.Lease{Renew: old, Seconds: 9, Moment: true})
	l.must(&command.ApplyHorizon{Branch: 1, LSN: 2000})
	pins(1, 1200, 1500)
	pins(2)
	l.must(&command.EndLeases{Leases: []uint64{moment}})
	l.refused(&command.Lease{Branch: 2, LSN: 1200, Seconds: 9, Moment: true}, "below the horizon")
	pins(1, 1500)
}
