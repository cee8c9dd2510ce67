package fsm

import (
	"testing"
	"time"

	"everpage/cluster/command"
)

func TestExpiredLineageKeepsOnlyItsPins(t *testing.T) {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Importer: "a", Main: true})
	l.must(&command.SetBranch{Number: 2, Parent: 1, Fork: 300, Timeline: 2, Imported: true, Main: true})
	l.must(&command.SetBranch{Number: 3, Parent: 1, Fork: 200, Timeline: 3, Imported: true, Main: true})
	l.s.Format = OperationsFormat - 1
	l.refused(&command.ExpireLineage{Branch: 2}, "cluster format")
	l.s.Format = OperationsFormat
	l.must(&command.AddPoint{Point: command.Point{Name: "kept", Branch: 2, LSN: 400}})
	lease := l.must(&command.Lease{Branch: 2, LSN: 500, Seconds: 9}).(uint64)

	l.refused(&command.ExpireLineage{Branch: 3}, "is main")
	l.refused(&command.ExpireLineage{Branch: 2}, "a lease pins")
	l.must(&command.EndLeases{Leases: []uint64{lease}})
	l.refused(&command.ExpireLineage{Branch: 2, For: &command.SetRetention{Retention: time.Second}}, "policy has changed")
	l.must(&command.ExpireLineage{Branch: 2})
	l.refused(&command.ExpireLineage{Branch: 1}, "a lineage forked")
	l.must(&command.PlanHorizon{Branch: 3, LSN: 250})
	l.must(&command.ApplyHorizon{Branch: 3, LSN: 250})
	l.must(&command.ExpireLineage{Branch: 1})

	l.refused(&command.Lease{Branch: 2, LSN: 500, Seconds: 9, Moment: true}, "below the horizon")
	l.refused(&command.AddPoint{Point: command.Point{Name: "late", Branch: 3, LSN: 200}}, "below the horizon")
	l.refused(&command.ForkBranch{Parent: 1, Fork: 150, Timeline: 1}, "below the horizon")
	if ExpiredAt(l.s, 2, 400) || ExpiredAt(l.s, 3, 250) || !ExpiredAt(l.s, 3, 200) {
		t.Error("only the point and main's own history should be readable")
	}

	l.refused(&command.ForgetLineage{Branch: 2}, "still needed")
	l.must(&command.RemovePoint{Name: "kept", LSN: 400})
	timeline := l.s.Branch(2).Timeline
	l.must(&command.ForgetLineage{Branch: 2})
	if got := l.s.Branch(1).ExpiredTimelines; len(got) != 1 || got[0] != timeline {
		t.Errorf("the parent remembers the timelines %d, want %d", got, timeline)
	}
	l.refused(&command.ForgetLineage{Branch: 1}, "still needed")
	if l.s.Branch(2) != nil || len(l.s.Horizons) != 2 {
		t.Errorf("lineages %+v and horizons %+v are left", l.s.Branches, l.s.Horizons)
	}
}
