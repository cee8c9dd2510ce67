package remedy

import (
	"fmt"
	"testing"

	"everpage/wal/pg"
)

func TestNeighbors(t *testing.T) {
	all := []pg.TransactionID{1, 2, 3, 4, 5, 6, 7, 8}
	for n, want := range []string{"[1 2 7]", "[1 2 3 6 7 8]", "[1 2 3 4 5 6 7 8]"} {
		if got := fmt.Sprint(withNeighbors(all, []pg.TransactionID{1, 2, 7}, n)); got != want {
			t.Errorf("within %d places: got %s, want %s", n, got, want)
		}
	}
}

// In the worst case, each round shows only one more conflict.
func TestRoundsAreBounded(t *testing.T) {
	left := make([]pg.TransactionID, 10_000)
	round := 0
	for len(left) > 0 {
		round++
		left = left[len(withNeighbors(left, left[:1], reach(round))):]
	}
	if round != 13 {
		t.Errorf("the chain took %d rounds", round)
	}
}
