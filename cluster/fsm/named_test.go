package fsm

import (
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

func namedBranch(name string) *command.PutNamedBranch {
	return &command.PutNamedBranch{NamedBranch: command.NamedBranch{
		Name: name, Password: name, Parent: 1, Fork: 500, Timeline: 2, History: []byte("1\t0/1F4\tbranched\n"),
	}}
}

func withNamed(t *testing.T) (l *line, dev func() *command.NamedBranch) {
	l = followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Main: true})
	l.refused(namedBranch("dev"), "until all nodes")
	l.upgrade(Format)
	l.must(namedBranch("dev"))
	return l, func() *command.NamedBranch { return l.s.Named.Name("dev") }
}

func epochOf(branch uint32, id uint64) *command.StartEpoch {
	return &command.StartEpoch{Branch: branch, Epoch: command.Epoch{ID: id, Door: "d:1", Acceptors: []string{"a", "b"}}}
}

func TestEpochs(t *testing.T) {
	l, dev := withNamed(t)
	n := dev().Number
	end := func(id uint64, at pg.LSN) {
		l.must(&command.FenceEpoch{Branch: n, Epoch: id})
		l.must(&command.EndEpoch{Branch: n, Epoch: id, End: at})
	}
	l.must(epochOf(n, 1))
	l.must(epochOf(n, 1))
	l.refused(epochOf(n, 2), "already has a server")
	l.refused(&command.EndEpoch{Branch: n, Epoch: 1, End: 900}, "not fenced")
	l.must(&command.OpenNamedBranch{Branch: n, Epoch: 1, LSN: 600})
	end(1, 900)
	end(1, 950)
	l.refused(&command.OpenNamedBranch{Branch: n, Epoch: 1, LSN: 700}, "was replaced")
	l.must(epochOf(n, 2))
	if b := dev(); b.End != 900 || b.Opened != 600 || b.Open().Base != 900 || !slices.Contains(l.s.Pins(n), 900) || !slices.Contains(l.s.Pins(1), 500) {
		t.Fatalf("the first end must count, and the fork and the base must be pins: %+v", b)
	}
	end(2, 0) // it wrote nothing
	l.must(&command.ReleaseWAL{Branch: n, LSN: 900})
	if b := dev(); b.End != 900 || len(b.Epochs) > 0 || b.Number != n {
		t.Errorf("a sleeping branch: %+v", b)
	}
}

func TestInterruptedInitializationStartsOver(t *testing.T) {
	l, dev := withNamed(t)
	n := dev().Number
	l.must(epochOf(n, 1))
	l.must(&command.FenceEpoch{Branch: n, Epoch: 1})
	l.must(&command.EndEpoch{Branch: n, Epoch: 1, End: 900})
	l.must(epochOf(n, 2))
	b := dev()
	if b.Number == n || b.End != b.Fork || len(b.Epochs) != 1 || b.Open().Base != b.Fork {
		t.Fatalf("the script would run on what it has left: %+v", b)
	}
	l.must(&command.OpenNamedBranch{Branch: b.Number, Epoch: 2, Failure: "syntax error"})
	l.must(&command.EndEpoch{Branch: b.Number, Epoch: 2, End: 900})
	l.refused(epochOf(b.Number, 3), "could not be initialized")
}

func TestNamedBranchesAreRefused(t *testing.T) {
	l, dev := withNamed(t)
	other := namedBranch("dev")
	other.Password = "another"
	l.refused(other, "already exists")
	l.refused(namedBranch("default"), "name of a source")
	source := addBilling()
	source.Name = "dev"
	l.refused(source, "name of a branch")

	child := func(name string) *command.PutNamedBranch {
		c := namedBranch(name)
		c.From, c.FromNumber, c.Restricted, c.Owner, c.Quota = "dev", dev().Number, true, "bob", 1
		return c
	}
	stale := child("stale")
	stale.FromNumber++
	l.refused(stale, "reset concurrently")
	l.must(child("first"))
	l.refused(child("second"), "quota of 1")
	l.refused(&command.DropNamedBranch{Branch: dev().Number}, "first")
	other.Replaces = dev().Number
	l.refused(other, "first")
}

func TestBranchWithALossGetsNoServer(t *testing.T) {
	l, _ := withNamed(t)
	c := namedBranch("recovered")
	c.Number, c.Loss = 9, command.BranchLoss{Cause: "a layer is missing", Node: "a"}
	l.must(c)
	l.refused(epochOf(9, 1), "a layer is missing")
	l.must(&command.AcceptBranchLoss{Branch: 9})
	l.must(epochOf(9, 1))
}
