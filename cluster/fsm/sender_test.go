package fsm

import (
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

func (l *line) senderFailover(id string, c command.Claim) *command.BeginTakeOver {
	begin := l.failover(id, c)
	begin.SendsWAL = true
	return begin
}

// follow completes a take-over on the next timeline.
func (l *line) follow(id string) {
	l.t.Helper()
	fork := l.forkTo(id)
	fork.Parent = l.s.Main
	fork.Timeline = l.s.FollowedTimeline() + 1
	fork.Fork = 500 * pg.LSN(fork.Timeline)
	l.must(fork)
}

// sending returns a cluster whose holder of release 0.8 was succeeded by the directory "second", with the tenure "2".
func sending(t *testing.T) *line {
	l := managed(t)
	l.must(&command.ReleaseLock{Tenure: "1", Shutdown: 900})
	l.refused(l.senderFailover("second", claim("2")), "release 0.9")
	l.upgrade(SenderFormat)
	l.must(l.senderFailover("second", claim("2")))
	l.follow("second")
	return l
}

func TestNodesForgetTheLoginOfAServerWhoseMountSends(t *testing.T) {
	l := sending(t)
	if f := l.s.Follow; f.Conninfo != "" || f.Sender != "second" || !f.HasPrimary() || l.s.Format != SenderFormat {
		t.Errorf("got %+v in format %d", f, l.s.Format)
	}
}

func TestResumeThatIsDelayedBeyondItsReleaseKeepsTheShutdown(t *testing.T) {
	l := sending(t)
	l.must(&command.ReleaseLock{Tenure: "2", Shutdown: 2000})
	l.must(&command.ReleaseLock{Tenure: "3"}) // overtakes its own acquisition
	l.wantStanding(claim("3"), "second", 2000, command.LockWithheld)
	l.wantStanding(claim("4"), "second", 2000, command.LockHeld)
}

func TestRevokedSuccessorKeepsTheLockUntilItHasStopped(t *testing.T) {
	l := sending(t)
	l.must(&command.ReleaseLock{Tenure: "2"})
	l.must(l.senderFailover("third", claim("3")))
	l.must(&command.RevokeTakeOver{ID: "third"})
	l.wantStanding(claim("3"), "third", 0, command.LockLost)
	l.refused(l.senderFailover("fourth", claim("4")), "has the primary lock")
	l.must(&command.ReleaseLock{Tenure: "3"})
	l.must(l.senderFailover("fourth", claim("4")))
}

func TestOnlyItsCreatorTakesOverANewDatabase(t *testing.T) {
	l := upgraded(t)
	l.upgrade(SenderFormat)
	l.s.Primary.Seeds = []uint64{l.s.Follow.SystemIdentifier}
	l.refused(l.senderFailover("spare", claim("2")), "only its creator")
	l.must(&command.HoldLock{Claim: claim("1"), Seed: l.s.Follow.SystemIdentifier})
	if l.s.checkCreator("2") == nil || l.s.checkCreator("1") != nil {
		t.Error("the seed can be attached and detached by another tenure than that of the lock")
	}
	l.must(l.senderFailover("first", claim("1")))
	l.follow("first")
	if l.s.checkCreator("1") == nil {
		t.Error("a delayed request of the creation can replace the primary")
	}
}

func TestReportAboutAnEarlierEpochSettlesNoQuorum(t *testing.T) {
	l := sending(t)
	timeline := l.s.TakeOvers.Timeline
	l.must(&command.ChangeQuorum{Timeline: timeline, Quorum: twoNodes[:1]})
	first := l.s.Primary.QuorumEpoch
	l.must(&command.ChangeQuorum{Timeline: timeline, Quorum: twoNodes[1:]})
	l.must(&command.ChangeQuorum{Timeline: timeline, Quorum: twoNodes[:1]})
	settle := &command.SettleQuorum{Timeline: timeline, Quorum: twoNodes[:1], Former: 3, Epoch: first}
	l.refused(settle, "concurrently")
	if !IsInQuorum(l.s, "b") {
		t.Error("a member of a former quorum is no longer needed")
	}
	settle.Epoch = l.s.Primary.QuorumEpoch
	l.must(settle)
	if QuorumStateOf(l.s) != QuorumSettled || IsInQuorum(l.s, "b") {
		t.Errorf("got %+v", l.s.Primary)
	}
}

func TestRecoveryFollowsTheLatestDescendantOnceAllHaveReported(t *testing.T) {
	l := sending(t)
	l.s.Primary = command.Primary{}
	l.must(&command.RecoverPrimary{Recovery: command.Recovery{Awaited: []string{"x", "y", "z"}}})
	advance := func(successor string) *command.AdvanceRecovery {
		return &command.AdvanceRecovery{Successor: successor, Epoch: l.s.TakeOvers.Epoch}
	}
	l.must(&command.ReportMachine{Name: "x", Successors: []command.Successor{{ID: "fourth", Machine: "x", Timeline: 5}}})
	l.must(&command.ReportMachine{Name: "y", Successors: []command.Successor{{ID: "third", Machine: "y", Timeline: 4}}, Unused: []string{"unused"}})
	l.refused(advance("third"), "concurrently")
	l.wantStanding(claim("5"), "second", 0, command.LockWithheld)
	l.refused(l.senderFailover("fifth", claim("5")), "latest primary")
	if got := KnownMachines(l.s); !slices.Equal(got, []string{"x", "y", "z"}) {
		t.Errorf("a second recovery would wait for %v", got)
	}

	l.must(&command.ConfirmRecovery{})
	for _, id := range []string{"third", "fourth"} {
		l.refused(advance(""), "concurrently")
		l.must(advance(id))
		l.follow(id)
	}
	l.must(advance(""))
	l.wantStanding(claim("5"), "second", 0, command.LockLost)
	l.wantStanding(claim("5"), "unused", 0, command.LockLost)
	l.wantStanding(claim("5"), "fourth", 0, command.LockHeld)
	if got := l.s.Primary.Retained; !slices.Equal(got, []string{"second", "third"}) {
		t.Errorf("the retained directories are %v", got)
	}
}

func TestKeptFilesAreFencedWithTheWAL(t *testing.T) {
	l := sending(t)
	put := func(directory string, sequence uint64) *command.PutKeptFiles {
		return &command.PutKeptFiles{Directory: directory, Sequence: sequence}
	}
	wantKept := func(directory string, isCurrent bool) {
		t.Helper()
		if kept := KeptOf(l.s); kept.Directory != directory || kept.Current != isCurrent {
			t.Errorf("got %+v", kept)
		}
	}
	l.must(put("second", 2))
	l.must(put("second", 2))
	l.refused(put("second", 1), "later record")
	l.must(&command.ReleaseLock{Tenure: "2"})
	l.must(l.senderFailover("third", claim("3")))
	l.refused(put("second", 3), "fenced")
	l.refused(put("third", 1), "do not follow")
	l.follow("third")
	wantKept("second", true)

	// The successor of a forced take-over ends before it has stored its files.
	l.must(&command.SetOrder{Order: command.Order{ID: "o", Force: true}, Epoch: l.s.TakeOvers.Epoch})
	l.must(&command.ReleaseLock{Tenure: "3"})
	forced := l.senderFailover("fourth", claim("4"))
	forced.Order = "o"
	l.must(forced)
	l.follow("fourth")
	wantKept("second", false)
	partial := put("fourth", 2)
	partial.Base = 1
	l.refused(partial, "lack the previous record")
	l.must(put("fourth", 1))
	l.must(partial)
	wantKept("fourth", true)
}

func TestSuspensionLastsUntilItIsCanceled(t *testing.T) {
	managed(t).refused(&command.SuspendFailover{Suspended: true}, "release 0.9")
	l := sending(t)
	l.must(&command.SuspendFailover{Suspended: true})
	l.must(&command.ReleaseLock{Tenure: "2"})
	l.must(l.senderFailover("third", claim("3")))
	l.follow("third")
	if !l.s.Primary.Suspended {
		t.Error("a take-over has ended the suspension")
	}
	l.must(&command.SuspendFailover{})
	if l.s.Primary.Suspended {
		t.Error("it could not be canceled")
	}
}
