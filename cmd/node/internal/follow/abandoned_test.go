package follow

import (
	"slices"
	"testing"

	"everpage/cluster/fsm"
)

// All lineages fork from the first, and the last is main. Lineage 3 has expired, and 4 is a repair that shares the spool of 1.
func TestAbandonedLineagesAreTails(t *testing.T) {
	s := &fsm.State{}
	s.Main = 5
	s.Horizons = []fsm.Horizon{{Branch: 3, Expired: true}}
	s.Branches = []fsm.Branch{{Number: 1, Timeline: 1, Imported: true}}
	for i, timeline := range []uint32{2, 3, 1, 4} {
		s.Branches = append(s.Branches, fsm.Branch{Number: uint32(i + 2), Parent: 1, Fork: 1000, Timeline: timeline, Imported: true})
	}
	list, err := tails(s, s.Main)
	if err != nil {
		t.Fatal(err)
	}
	var got []uint32
	for _, tail := range list {
		got = append(got, tail.Branch)
	}
	if want := []uint32{1, 2}; !slices.Equal(got, want) {
		t.Errorf("the tails are the lineages %d, want %d", got, want)
	}
}

// A recovered cluster does not know why the history of lineages 1 and 2 has ended.
func TestRecoveredHistoriesAreTails(t *testing.T) {
	s := &fsm.State{Main: 3, Branches: []fsm.Branch{
		{Number: 1, Timeline: 1, Imported: true},
		{Number: 2, Parent: 1, Fork: 1000, Timeline: 2, Imported: true},
		{Number: 3, Timeline: 2, Imported: true},
	}}
	list, err := tails(s, s.Main)
	if err != nil || len(list) != 2 || list[0].Branch != 1 || list[1].Branch != 2 {
		t.Errorf("got %+v, %v, want the lineages 1 and 2", list, err)
	}
}
