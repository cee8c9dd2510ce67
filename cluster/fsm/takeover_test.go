package fsm

import (
	"slices"
	"testing"

	"everpage/cluster/command"
)

// upgraded returns a cluster with a history whose nodes all support take-overs.
func upgraded(t *testing.T) *line {
	l := followed(t)
	l.upgrade(TakeOverFormat)
	l.refused(l.takeOver("early"), "first base backup")
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Main: true})
	return l
}

func (l *line) takeOver(id string) *command.BeginTakeOver {
	return &command.BeginTakeOver{TakeOver: command.TakeOver{ID: id}, FollowEpoch: l.s.Follow.Epoch}
}

// forkTo returns the proposal of a node that has admitted a server in the current state.
func (l *line) forkTo(takeOver string) *command.ForkBranch {
	return &command.ForkBranch{
		Parent: 1, Fork: 500, Timeline: 2, History: []byte("1\t0/1F4\tx\n"),
		Succession: command.Succession{Epoch: l.s.TakeOvers.Epoch, TakeOver: takeOver},
	}
}

func (l *line) newHistory(takeOver string) *command.BeginHistory {
	return &command.BeginHistory{
		Attach: command.Attach{Conninfo: "c", SystemIdentifier: 5, Major: 15, WALSegmentSize: 1 << 24, Importer: "a"},
		Reason: "x", Epoch: l.s.Follow.Epoch, Succession: command.Succession{Epoch: l.s.TakeOvers.Epoch, TakeOver: takeOver},
	}
}

func TestTakeOverExcludesOlderNodes(t *testing.T) {
	l := upgraded(t)
	older := &command.PutNode{ID: "b", Name: "n2", PageAddress: "h:2", Format: BackupFormat}
	l.must(older)
	l.refused(l.takeOver("x"), "node n2 runs a release before 0.7")

	l = upgraded(t)
	l.must(l.takeOver("x"))
	l.refused(older, "run the newer release")
}

func TestFollowedSuccessorCannotBeGivenBack(t *testing.T) {
	l := upgraded(t)
	delayed := l.forkTo("")
	delayed.Fork = 400
	begin := l.takeOver("x")
	l.must(begin)
	l.must(begin)
	l.refused(l.forkTo(""), "only its successor")
	l.refused(l.newHistory(""), "only its successor")

	l.must(l.forkTo("x"))
	if got := l.s.TakeOvers; l.s.Main != 2 || got.Pending.ID != "" || got.Timeline != 2 {
		t.Errorf("main is lineage %d, with %+v", l.s.Main, got)
	}
	l.refused(&command.RevokeTakeOver{ID: "x"}, "is complete")
	l.refused(begin, "concurrently")
	l.refused(delayed, "concurrently")
}

func TestRevokedSuccessorIsNeverFollowed(t *testing.T) {
	l := upgraded(t)
	l.must(l.takeOver("replaced"))
	l.must(&command.ReserveTimeline{Branch: 1, Fork: 600, Seconds: 60, Purpose: ", latest, take-over replaced"})
	l.must(l.takeOver("given-back"))
	if len(l.s.Leases) != 0 {
		t.Errorf("these leases remain: %+v", l.s.Leases)
	}
	l.must(&command.RevokeTakeOver{ID: "replaced"})
	if l.s.TakeOvers.Pending.ID != "given-back" {
		t.Fatal("a take-over has lifted the fence of another")
	}
	l.must(&command.RevokeTakeOver{ID: "given-back"})
	l.must(&command.RevokeTakeOver{ID: "delayed"})
	for _, id := range []string{"replaced", "given-back", "delayed"} {
		l.refused(l.takeOver(id), "given back")
		l.refused(l.forkTo(id), "given back")
		l.refused(l.newHistory(id), "given back")
	}
	l.must(l.forkTo(""))
}

func TestTakeOverEndsABaseBackup(t *testing.T) {
	l := upgraded(t)
	l.must(l.newHistory(""))
	l.must(&command.SetBranch{Number: 2, Timeline: 1, Start: 900, Importer: "a"})
	l.must(l.takeOver("x"))
	l.refused(&command.SetBranch{Number: 2, Timeline: 1, Start: 900, Importer: "a", Imported: true, Main: true}, "no longer assigned")

	l.must(l.newHistory("x"))
	if l.s.TakeOvers.Pending.ID != "" {
		t.Error("a new history of the successor leaves it fenced")
	}
}

func TestSuccessorsAddress(t *testing.T) {
	l := upgraded(t)
	advertised := func(id string) *command.BeginTakeOver {
		begin := l.takeOver(id)
		begin.Address = "db2:5432"
		return begin
	}
	l.refused(advertised("early"), "release 0.8")
	l.upgrade(SuccessorFormat)
	before := l.s.Follow.Conninfo
	l.must(advertised("given-back"))
	l.must(&command.RevokeTakeOver{ID: "given-back"})
	if f := l.s.Follow; f.Successor != "" || f.Conninfo != before || l.s.Format != SuccessorFormat {
		t.Errorf("format %d with %+v", l.s.Format, f)
	}

	l.must(advertised("x"))
	fork := l.forkTo("x")
	fork.Server = command.MovedServer{Conninfo: "host=db2", Primary: "db2"}
	l.must(fork)
	if f := l.s.Follow; f.Successor != "" || f.Conninfo != "host=db2" {
		t.Errorf("got %+v", f)
	}
}

func TestLeftSlotsMoveToSuccessor(t *testing.T) {
	l := upgraded(t)
	l.upgrade(SuccessorFormat)
	elsewhere := LeftSlot{Slot: "older", Conninfo: "host=db0", Primary: "db0"}
	l.s.Left = []LeftSlot{elsewhere}
	l.must(&command.RemoveNode{ID: "b", Slot: "of_n2", Force: true})
	begin := l.takeOver("x")
	begin.Address = "db2:5432"
	l.must(begin)
	fork := l.forkTo("x")
	fork.Server = command.MovedServer{Conninfo: "host=db2", Primary: "db2"}
	l.must(fork)

	want := []LeftSlot{elsewhere, {Slot: "of_n2", Conninfo: "host=db2", Primary: "db2"}}
	if !slices.Equal(l.s.Left, want) {
		t.Errorf("got %+v, want %+v", l.s.Left, want)
	}
}

func TestNeverStarted(t *testing.T) {
	l := upgraded(t)
	l.must(l.takeOver("x"))
	l.must(&command.ReserveTimeline{Branch: 1, Fork: 600, Seconds: 60, Purpose: ", latest, take-over x"})
	unused := command.Mount{Role: command.MountPrimary}
	unused.Timeline = l.s.Restored[0].Timeline
	unused.Shutdown = 600
	if NeverStarted(l.s, unused) {
		t.Error("the successor of a pending take-over would lose its lease")
	}
	l.must(l.takeOver("y"))
	running, restarted, other := unused, unused, unused
	running.Shutdown = 0
	restarted.Shutdown = 720
	other.Timeline++
	for _, m := range []command.Mount{unused, running, restarted, other} {
		if got := NeverStarted(l.s, m); got != (m == unused) {
			t.Errorf("%+v: got %v", m, got)
		}
	}
}
