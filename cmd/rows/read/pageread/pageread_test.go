package pageread

import (
	"errors"
	"slices"
	"testing"

	"everpage/pageapi"
	"everpage/pageapi/mvcc"
	"everpage/wal/heap"
	"everpage/wal/pg"
)

func TestSearchBack(t *testing.T) {
	const oldest, now = pg.LSN(0x1000000), pg.LSN(0x5_0000_0000)
	for _, begins := range []pg.LSN{1, oldest, oldest + 1, oldest + 999, now / 2, now - 1024, now} {
		holds := func(lsn pg.LSN) (bool, error) {
			if lsn < oldest {
				return false, pageapi.Errorf(pageapi.OutOfWindow, "too old")
			}
			return lsn >= begins, nil
		}
		wantLo, wantHi := begins-1, begins
		if begins <= oldest {
			wantLo, wantHi = 0, oldest
		}
		if lo, hi, err := SearchBack(now, Exactly, holds); lo != wantLo || hi != wantHi || err != nil {
			t.Errorf("from %s on: got %s, %s, %v; want %s, %s", begins, lo, hi, err, wantLo, wantHi)
		}
		// A coarse search must still find a retained position if there is one.
		lo, _, err := SearchBack(now, func(_, _ pg.LSN) bool { return true }, holds)
		if err != nil || lo >= begins || (lo == 0) != (begins <= oldest) {
			t.Errorf("from %s on, coarsely: got %s, %v", begins, lo, err)
		}
	}
	down := errors.New("the node is down")
	if _, _, err := SearchBack(now, Exactly, func(pg.LSN) (bool, error) { return false, down }); !errors.Is(err, down) {
		t.Errorf("got %v, want %v", err, down)
	}
}

func TestTIDSet(t *testing.T) {
	set, other := TIDSet{}, TIDSet{}
	want := []heap.TID{{Block: 0, Item: 1}, {Block: 0, Item: 64}, {Block: 9, Item: mvcc.MaxItems}}
	for _, tid := range []heap.TID{{Block: 0, Item: 63}, {Block: 4, Item: 2}} {
		set.Add(tid)
		other.Add(tid)
	}
	for _, tid := range slices.Backward(want) {
		set.Add(tid)
	}
	set.Subtract(other)
	if got := slices.Collect(set.All()); !slices.Equal(got, want) || len(set) != 2 {
		t.Errorf("got %v in %d blocks, want %v in 2", got, len(set), want)
	}
}
