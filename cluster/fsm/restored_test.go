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

// An entry with Reclaim ends the way back to older releases.
func TestReclaimIsUsedOnlyWhenNeeded(t *testing.T) {
	l := followed(t)
	wants := func(when string, plain, inPlace bool) {
		t.Helper()
		if p, i := l.s.WantsReclaim(false), l.s.WantsReclaim(true); p != plain || i != inPlace {
			t.Errorf("%s: %t for a plain restore and %t for one in place, want %t and %t", when, p, i, plain, inPlace)
		}
	}
	clones := func(n int) {
		for range n {
			l.must(&command.ReserveTimeline{Branch: 1, Fork: 500, Begin: 1 << 24})
		}
	}
	upgrade := func(format uint32) {
		l.must(&command.PutNode{ID: "a", Name: "n1", PageAddress: "h:1", Format: format})
		l.must(&command.PutNode{ID: "b", Name: "n2", PageAddress: "h:2", Format: format})
	}
	l.must(&command.ReserveTimeline{Branch: 1, Fork: 500, Seconds: 60})
	upgrade(TimelineFormat)
	clones(10)
	wants("after few clones", false, false)
	clones(200)
	wants("after many clones", false, true)
	clones(750)
	wants("before a restore in place is evicted", true, true)
	upgrade(CompressedFormat)
	wants("with older nodes", false, false)
}
