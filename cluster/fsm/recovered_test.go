package fsm

import (
	"testing"

	"everpage/cluster/command"
)

// Sources are recovered one after the other, although their branch numbers interleave.
func TestRecoveredBranchNumbers(t *testing.T) {
	l := &line{t: t, s: &State{}}
	l.must(&command.MakeCluster{ID: "c", Name: "main", Format: Format, Shards: 2, SegmentBlocks: 131072})
	l.must(&command.PutNode{ID: "a", Name: "n1", PageAddress: "h:1", Format: Format})
	l.must(&command.AddSource{Name: "billing", ID: "b", Hosts: []string{"a"}})
	l.must(&command.AddSource{Name: "crm", ID: "c", Hosts: []string{"a"}})
	branch := func(source string, number, next uint32) command.Command {
		return inSource(t, source, &command.SetBranch{Number: number, Timeline: 1, Start: 100, Imported: true, Main: true, NextBranch: next})
	}
	l.must(branch("", 3, 9))
	l.refused(branch("b", 2, 0), "the next number is 9")
	l.must(branch("b", 2, 9))
	l.must(branch("b", 5, 9))
	l.must(branch("b", 5, 9)) // proposed twice
	l.refused(branch("b", 4, 9), "in order")
	l.refused(branch("c", 3, 9), `belongs to source "default"`)
	l.refused(branch("c", 5, 9), `belongs to source "billing"`)
	l.refused(branch("", 5, 9), `belongs to source "billing"`)
	l.must(branch("c", 1, 9))
	if n := l.must(branch("c", 0, 0)); n != uint32(9) {
		t.Errorf("the first new branch is %v", n)
	}
}
