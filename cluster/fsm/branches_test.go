package fsm

import (
	"slices"
	"testing"

	"everpage/wal/pg"
)

func TestLine(t *testing.T) {
	s := &State{Main: 4, Branches: []Branch{{Number: 1}, {Number: 2, Parent: 1}, {Number: 3}, {Number: 4, Parent: 2}}}
	var got []uint32
	for _, b := range s.Line(0) {
		got = append(got, b.Number)
	}
	if !slices.Equal(got, []uint32{1, 2, 4}) {
		t.Errorf("line %v", got)
	}
	if line := s.Line(9); len(line) != 0 {
		t.Errorf("line of a branch that is not there: %v", line)
	}
}

// What the cluster knows counts for the object store, whether a node has it or not: a leader that has just joined must not take layers for garbage.
func TestBranchesAnd(t *testing.T) {
	s := &State{Branches: []Branch{{Number: 2}, {Number: 3, Parent: 2}}}
	if got := s.BranchesAnd([]uint32{1, 2}); !slices.Equal(got, []uint32{1, 2, 3}) {
		t.Errorf("%v", got)
	}
}

// Main has another branch's versions up to where it was left, and not beyond.
func TestSameOnMain(t *testing.T) {
	s := &State{Main: 4, Branches: []Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: 100}, {Number: 3}, {Number: 4, Parent: 2, Fork: 200}}}
	for _, c := range []struct {
		branch uint32
		at     pg.LSN
		want   bool
	}{{4, 0, true}, {4, 999, true}, {2, 200, true}, {2, 201, false}, {2, 0, false}, {1, 100, true}, {1, 101, false}, {3, 1, false}, {9, 1, false}} {
		if got := s.SameOnMain(c.branch, c.at); got != c.want {
			t.Errorf("lineage %d at %s: %v, want %v", c.branch, c.at, got, c.want)
		}
	}
}
