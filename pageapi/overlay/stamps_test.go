package overlay

import (
	"testing"

	"everpage/wal/pg"
)

func TestStampsTellWhichPagesAreLaterThanTheBase(t *testing.T) {
	const wrap = stampUnit << 16
	const base = 3*wrap - stampUnit/2
	var u pageUses
	u.add(1, base-stampUnit)
	u.add(2, base+1)
	u.add(3, base+2*stampUnit) // beyond the wrap
	u.add(4, base+2*stampUnit)
	u.forget(4)
	for block, want := range [][2]bool{{false, false}, {false, true}, {false, false}, {true, true}, {false, false}} {
		if isLater, isKnown := u.isLaterThan(pg.BlockNumber(block), base); [2]bool{isLater, isKnown} != want {
			t.Errorf("block %d: later %t, known %t; want %v", block, isLater, isKnown, want)
		}
	}
	u.add(0, base+1000*wrap) // as from a corrupt header
	if _, isKnown := u.isLaterThan(1, base); isKnown {
		t.Error("a page with an absurd LSN makes the others seem recent")
	}
	for block := range pg.BlockNumber(4) {
		u.forget(block)
	}
	if len(u.stamps) > 0 {
		t.Error("the stamps of evicted pages take memory")
	}
}
