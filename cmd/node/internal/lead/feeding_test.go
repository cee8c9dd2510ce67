package lead

import (
	"maps"
	"slices"
	"testing"

	"everpage/cmd/node/internal/host"
)

func TestFeeding(t *testing.T) {
	p := newPlanned(t, "", "", "")
	h := &host.Host{}
	h.Direct = 3
	hasSlot := func(id string, alive func(string) bool) bool { return h.ChosenAmong(p.s, id, alive) }
	costs := func(down string, dead, archived bool) map[string]float64 {
		layout := p.s.LayoutWith(func(id string) (bool, bool) { return id != down, id == down && dead })
		return feeding(layout, hasSlot, archived)
	}
	if got := costs("", false, true); got["n1"] != 0 {
		t.Errorf("all nodes have slots: %v", got)
	}
	for n := 4; n <= 9; n++ {
		p.join(n, "")
	}
	usual := costs("", false, true)
	if len(usual) != 3 || usual["n1"] <= 0 {
		t.Errorf("three nodes feed six: %v", usual)
	}
	if got := costs("", false, false); got["n1"] <= usual["n1"] {
		t.Errorf("the other nodes do not archive: %v, and otherwise %v", got, usual)
	}
	if got := costs("n1", false, true); !maps.Equal(got, usual) {
		t.Errorf("a feeder restarts: %v, and otherwise %v", got, usual)
	}
	if got := slices.Sorted(maps.Keys(costs("n1", true, false))); !slices.Equal(got, []string{"n2", "n3", "n4"}) {
		t.Errorf("a feeder is dead: %v", got)
	}
}
