package advice

import (
	"slices"
	"strings"
	"testing"
)

func TestNoWayDiscardsTheOnlyCopy(t *testing.T) {
	for bits := range 8 {
		f := Facts{OnlyServer: bits&1 != 0, OnlyNodes: bits&2 != 0, OnlyStore: bits&4 != 0}
		ways := Choose(f)
		discards := map[Way]bool{TakeOver: f.OnlyServer || f.OnlyStore, NewHistory: f.OnlyNodes || f.OnlyStore, Rebuild: f.OnlyStore}
		if len(ways) == 0 || slices.ContainsFunc(ways, func(w Way) bool { return discards[w] }) {
			t.Errorf("%+v: %v", f, ways)
		}
	}
}

func TestTakeOverKeepsTheLimit(t *testing.T) {
	got := For(Facts{OnlyNodes: true}, Setup{Limit: 96 << 20})
	if !strings.Contains(got, `--take-over --mount --disk 96MB"`) || strings.Contains(got, "new-history") {
		t.Errorf("got %q", got)
	}
}
