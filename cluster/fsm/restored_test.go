package fsm

import (
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

func TestReclaimTimelines(t *testing.T) {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Main: true})
	oldClone := command.ReserveTimeline{Branch: 1, Fork: 500, Begin: 1 << 24}
	plain := command.ReserveTimeline{Branch: 1, Fork: 600, Reclaim: true}
	inPlace := command.ReserveTimeline{Branch: 1, Fork: 500, Seconds: 60, Reclaim: true}
	reserve := func(c command.ReserveTimeline, want pg.TimelineID) {
		t.Helper()
		if got := l.must(&c); got != want {
			t.Fatalf("%+v: timeline %v, want %d", c, got, want)
		}
	}
	reserve(oldClone, 2)
	reserve(plain, 3)
	for tli := range pg.TimelineID(20) {
		reserve(oldClone, 4+tli)
	}
	reserve(inPlace, 2)
	reserve(inPlace, 4) // the plain copy keeps its number
	reserve(plain, 24)
	older := inPlace
	older.Reclaim = false
	reserve(older, 25)
	reserve(inPlace, 26) // above a copy that may become the primary

	for tli := range pg.TimelineID(maxRestored) {
		reserve(plain, 27+tli)
	}
	if r, ok := l.s.Copy(2, 1, 500); !ok || r.Begin != 0 || len(l.s.Restored) != maxRestored {
		t.Errorf("the first restore in place is %+v, found: %t, among %d records; want it without a gap, among %d", r, ok, len(l.s.Restored), maxRestored)
	}
}
