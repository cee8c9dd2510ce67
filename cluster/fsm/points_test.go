package fsm

import (
	"bytes"
	"slices"
	"testing"
	"time"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

func point(name string, branch uint32, at pg.LSN) *command.AddPoint {
	return &command.AddPoint{Point: command.Point{Name: name, Branch: branch, LSN: at}}
}

func withPoints(t *testing.T) *line {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Importer: "a", Main: true})
	l.must(&command.SetRetention{Retention: time.Hour})
	l.refused(point("early", 1, 1200), "cluster format")
	if b, err := l.s.Encode(); err != nil || bytes.Contains(b, []byte("Keep")) || bytes.Contains(b, []byte("Points")) {
		t.Fatalf("an older release cannot read the state: %s, %v", b, err)
	}
	l.s.Format = PointsFormat
	return l
}

// Below the horizon a lease or a point can begin only where a point is, so no pin appears there.
func TestPointsArePins(t *testing.T) {
	l := withPoints(t)
	l.must(&command.SetBranch{Number: 2, Parent: 1, Fork: 3000, Timeline: 2, Imported: true, Main: true})
	l.must(point("audit", 2, 1200))
	l.must(point("audit", 1, 1200)) // the same moment
	l.refused(point("audit", 2, 1300), "already kept")
	l.must(&command.Lease{Branch: 1, LSN: 1400, Seconds: 9, Moment: true})
	l.must(&command.PlanHorizon{Branch: 1, LSN: 2000})
	l.must(&command.ApplyHorizon{Branch: 1, LSN: 2000})
	l.refused(point("late", 2, 1300), "below the horizon")
	l.refused(point("leased", 2, 1400), "below the horizon")
	l.refused(&command.Lease{Branch: 2, LSN: 1200, Seconds: 9}, "below the horizon")
	l.must(point("alias", 2, 1200))
	clone := l.must(&command.Lease{Branch: 2, LSN: 1200, Seconds: 9, Moment: true}).(uint64)
	l.must(&command.RemovePoint{Name: "audit", LSN: 1300})
	l.must(&command.RemovePoint{Name: "alias", LSN: 1200})
	if len(l.s.Points) != 1 {
		t.Fatalf("points: %v", l.s.Points)
	}
	l.must(&command.RemovePoint{Name: "audit", LSN: 1200})
	if got := l.s.Pins(1); !slices.Equal(got, []pg.LSN{1200, 1400}) {
		t.Fatalf("the clone has lost its pin: %v", got)
	}
	l.must(&command.EndLeases{Leases: []uint64{clone}})
	l.refused(&command.Lease{Branch: 2, LSN: 1200, Seconds: 9, Moment: true}, "below the horizon")
}

func TestPolicyBoundsPoints(t *testing.T) {
	l := withPoints(t)
	want := func(names ...string) {
		t.Helper()
		if !slices.EqualFunc(l.s.Points, names, func(p command.Point, name string) bool { return p.Name == name }) {
			t.Fatalf("points: %v, want %v", l.s.Points, names)
		}
	}
	l.must(&command.SetRetention{SameWindow: true, Keep: command.Keep{Daily: 2, Monthly: 1}, Changes: command.KeepAll})
	for i, name := range []string{"daily-2026-01-02", "daily-2025-12-31", "monthly-2025-12", "daily-2026-01-01", "daily"} {
		l.must(point(name, 1, pg.LSN(1000+i)))
	}
	want("daily", "daily-2026-01-01", "daily-2026-01-02", "monthly-2025-12")
	if l.s.Retention != time.Hour {
		t.Fatalf("the window is %s", l.s.Retention)
	}
	l.must(&command.SetRetention{Retention: time.Minute})
	want("daily", "daily-2026-01-01", "daily-2026-01-02", "monthly-2025-12")
	stale := l.s.Kept()
	l.must(&command.SetRetention{SameWindow: true, Keep: command.Keep{Daily: 1}, Changes: command.KeepDaily})
	want("daily", "daily-2026-01-02", "monthly-2025-12")
	l.refused(&command.PlanHorizon{Branch: 1, LSN: 2000, For: stale}, "policy has changed")
}

// A branch that replays WAL replaces its parent beyond the fork, and a failover does not.
func TestPointsFollowAReplay(t *testing.T) {
	l := withPoints(t)
	l.must(point("a", 1, 1000))
	l.must(point("b", 1, 2000))
	l.must(point("c", 1, 3000))
	l.must(&command.ForkBranch{Parent: 1, Fork: 1000, Timeline: 1})
	l.must(&command.ForkBranch{Parent: 2, Fork: 2500, Timeline: 2, History: []byte("1\t0/9C4\tx\n")})
	if a, b := l.s.Pins(1), l.s.Pins(2); !slices.Equal(a, []pg.LSN{1000}) || !slices.Equal(b, []pg.LSN{2000, 3000}) {
		t.Fatalf("pins: %v, %v", a, b)
	}
}
