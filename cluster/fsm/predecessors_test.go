package fsm

import (
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

// smallPrimary is the report of a running primary on lineage 1 that keeps its limit.
func smallPrimary(at, next pg.LSN) *command.PutMount {
	c := mountAt("primary", 1, at)
	c.History = true
	c.MountEviction = command.MountEviction{KeepsLimit: true, Timeline: 1}
	if next != 0 {
		c.Next = command.Position{Branch: 1, LSN: next}
	}
	return c
}

func withSmallPrimary(t *testing.T) *line {
	l := upgraded(t)
	l.must(&command.RaiseFormat{Format: BackupFormat})
	l.refused(smallPrimary(200, 0), "cluster format 12")
	l.must(&command.RaiseFormat{Format: TakeOverFormat})
	l.must(smallPrimary(200, 0))
	return l
}

// completeTakeOver forks main at 500, which is the end of a checkpoint at lastCheckpoint.
func completeTakeOver(l *line) {
	l.must(l.takeOver("x"))
	fork := l.forkTo("x")
	fork.Parent = l.s.Main
	fork.History = []byte("1\t0/1F4\trestored in place by everpage, latest, take-over x\n")
	l.must(fork)
}

const lastCheckpoint = 380

func fateOfMount(s *State) string {
	l := FindMount(s, "primary")
	switch {
	case l == nil:
		return "released"
	case IsPredecessor(s, *l) && s.OldestLease(1) == 0 && slices.Contains(s.Pins(1), l.LSN) && RefuseDetach(s) == nil:
		return "pinned"
	}
	return string(HistoryOfMount(s, *l))
}

func TestPredecessors(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*command.PutMount)
		want   string
	}{
		{"shut down", func(*command.PutMount) {}, "released"},
		{"running", func(m *command.PutMount) { m.Shutdown = 0 }, "pinned"},
		{"shut down after the fence", func(m *command.PutMount) { m.Shutdown = 500 }, "pinned"},
		{"started since its report", func(m *command.PutMount) { m.Shutdown = 200 }, "pinned"},
		{"a mismatch", func(m *command.PutMount) { m.Mismatch = "1 page" }, "pinned"},
		{"the successor", func(m *command.PutMount) { m.Timeline = 2 }, "held"},
		{"an unknown timeline", func(m *command.PutMount) { m.Timeline = 0 }, "held"},
		{"demoted", func(m *command.PutMount) { m.Role = "standby" }, "held"},
		{"fetching all pages", func(m *command.PutMount) { m.KeepsLimit = false }, "held"},
	} {
		report := smallPrimary(200, 0)
		report.Shutdown = lastCheckpoint
		c.change(report)

		early := withSmallPrimary(t)
		early.must(report)
		completeTakeOver(early)
		late := withSmallPrimary(t)
		completeTakeOver(late)
		late.must(report)
		late.must(report)
		if fateOfMount(early.s) != c.want || fateOfMount(late.s) != c.want {
			t.Errorf("%s: %s, or %s after a late report; want %s", c.name, fateOfMount(early.s), fateOfMount(late.s), c.want)
		}
		late.must(smallPrimary(200, 0))
		if got := fateOfMount(late.s); got != "pinned" {
			t.Errorf("%s: %s after a restart", c.name, got)
		}
	}
}

func TestOnlyACompleteTakeOverSupersedes(t *testing.T) {
	l := withSmallPrimary(t)
	report := smallPrimary(200, 0)
	report.Shutdown = lastCheckpoint
	expectHeld := func() {
		t.Helper()
		l.must(report)
		if got := fateOfMount(l.s); got != "held" || RefuseDetach(l.s) == nil {
			t.Fatalf("the mount is %s; detach: %v", got, RefuseDetach(l.s))
		}
	}
	l.must(l.takeOver("x"))
	expectHeld()
	l.must(&command.RevokeTakeOver{ID: "x"})
	l.must(l.forkTo("")) // a switchover
	expectHeld()
	l.s.TakeOvers.Timeline = 2 // of a system that was attached earlier
	expectHeld()
}

func TestPredecessorOnAnOlderHistory(t *testing.T) {
	l := withSmallPrimary(t)
	l.must(l.newHistory(""))
	l.must(&command.SetBranch{Number: 2, Timeline: 1, Start: 300, Imported: true, Main: true})
	completeTakeOver(l)
	l.refused(&command.DropHistory{Branch: 1}, "/srv/pg")
	if got := fateOfMount(l.s); got != "pinned" {
		t.Errorf("the running predecessor is %s", got)
	}
	report := smallPrimary(200, 0)
	report.Shutdown = lastCheckpoint
	report.Mismatch = "1 page" // the new base backup has the mount's own version
	l.must(report)
	if got := fateOfMount(l.s); got != "released" {
		t.Errorf("the stopped predecessor is %s", got)
	}
}

func TestWhichPrimariesAreReplaced(t *testing.T) {
	l := withSmallPrimary(t)
	system := l.s.SystemOf(l.s.Main).SystemIdentifier
	if IsReplaced(l.s, system, 1, true) {
		t.Error("the primary is replaced before a take-over")
	}
	completeTakeOver(l)
	if !IsReplaced(l.s, system, 1, true) || !IsReplaced(l.s, system, 1, false) {
		t.Error("the old primary is not replaced")
	}
	if IsReplaced(l.s, system, 2, true) || IsReplaced(l.s, system+1, 1, true) {
		t.Error("the successor, or the primary of another system, is replaced")
	}
}
