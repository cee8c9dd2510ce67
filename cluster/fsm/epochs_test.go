package fsm

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// drawNamed is draw for the commands of named branches and their epochs.
func drawNamed(r *rand.Rand, s *State) command.Command {
	if len(s.Named) == 0 || len(s.Nodes) == 0 || r.IntN(20) == 0 {
		c := namedBranch(fmt.Sprint("dev", r.IntN(2)))
		c.Parent, c.Fork = s.Main, 1000
		return c
	}
	b := s.Named[r.IntN(len(s.Named))]
	if r.IntN(40) == 0 {
		return &command.DropNamedBranch{Branch: b.Number}
	}
	id, lsn := uint64(r.IntN(9)), b.End-10+pg.LSN(r.IntN(100))
	if e := b.Open(); e != nil && r.IntN(4) > 0 {
		id = e.ID
	}
	return []command.Command{
		&command.StartEpoch{Branch: b.Number, Epoch: command.Epoch{ID: id, Acceptors: []string{s.Nodes[r.IntN(len(s.Nodes))].ID}}},
		&command.OpenNamedBranch{Branch: b.Number, Epoch: id, LSN: lsn},
		&command.FenceEpoch{Branch: b.Number, Epoch: id},
		&command.EndEpoch{Branch: b.Number, Epoch: id, End: lsn},
		&command.ReleaseWAL{Branch: b.Number, LSN: lsn},
		&command.SetBranchBackup{Branch: b.Number, Layers: []command.BranchLayer{{Object: "x", Lo: b.Fork, Hi: b.End}}},
	}[r.IntN(6)]
}

// checkEpochs verifies that each branch's epochs are consecutive, and that only the last one can be open.
func checkEpochs(t *testing.T, s *State) {
	t.Helper()
	for _, b := range s.Named {
		ok := b.Open() != nil || max(b.Released, b.Opened) <= b.End
		for i, e := range b.Epochs {
			next := b.End
			if i+1 < len(b.Epochs) {
				next = b.Epochs[i+1].Base
			}
			if e.End == 0 {
				ok = ok && i+1 == len(b.Epochs) && e.Base == b.End
			} else {
				ok = ok && e.Fenced && e.Base < e.End && e.End == next
			}
		}
		if !ok {
			t.Fatalf("inconsistent epochs: %+v", b)
		}
	}
}
