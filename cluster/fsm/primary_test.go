package fsm

import (
	"slices"
	"testing"
	"time"

	"everpage/cluster/command"
	"everpage/wal/pg"
)

var twoNodes = command.Quorum{{ID: "a", Name: "n1"}, {ID: "b", Name: "n2"}}

func claim(tenure string) command.Claim {
	return command.Claim{PrimaryAgent: command.PrimaryAgent{Name: "agent " + tenure, Address: "h:5432"}, Tenure: tenure, Period: time.Second}
}

func (l *line) failover(id string, c command.Claim) *command.BeginTakeOver {
	begin := l.takeOver(id)
	begin.Unattended = l.s.Follow.SystemIdentifier
	begin.Address, begin.Claim, begin.Quorum = c.Address, c, &twoNodes
	return begin
}

// managed returns a cluster that follows the directory "first", whose holder has the tenure "1".
func managed(t *testing.T) *line {
	l := upgraded(t)
	l.refused(&command.SetHandOver{}, "release 0.8")
	l.upgrade(PrimaryFormat)
	l.refused(l.failover("first", claim("1")), "not handed over")
	l.must(&command.SetHandOver{})
	l.must(l.failover("first", claim("1")))
	l.must(l.forkTo("first"))
	return l
}

func (l *line) wantStanding(c command.Claim, directory string, shutdown pg.LSN, want command.LockStanding) {
	l.t.Helper()
	l.s.Index++
	got, err := holdLock(l.s, &command.HoldLock{Claim: c, Directory: directory, Shutdown: shutdown})
	if got != want || err != nil {
		l.t.Errorf("tenure %s of %s: got %s and error %v, want %s", c.Tenure, directory, got, err, want)
	}
}

func TestRenewalBarsATakeOverThatSawTheLockExpired(t *testing.T) {
	l := managed(t)
	l.refused(l.failover("second", claim("2")), "has the primary lock")
	late := claim("2")
	late.Expired = l.s.Primary.Lock.Renewed
	l.wantStanding(claim("1"), "first", 0, command.LockHeld)
	l.refused(l.failover("second", late), "has the primary lock")

	late.Expired = l.s.Primary.Lock.Renewed
	l.must(l.failover("second", late))
	l.wantStanding(claim("1"), "first", 0, command.LockWithheld)
	if StandingOf(l.s, "first") != DirectoryFollowed {
		t.Error("a directory counts as replaced before its successor is followed")
	}

	// The successor's machine falls silent in turn.
	returned := claim("1")
	returned.Expired = l.s.Primary.Lock.Renewed
	l.wantStanding(returned, "first", 0, command.LockHeld)
	l.wantStanding(claim("2"), "second", 0, command.LockLost)
}

func TestOnlyTheLastShutdownIsResumed(t *testing.T) {
	l := managed(t)
	l.must(&command.ReleaseLock{Tenure: "1", Shutdown: 900})
	l.wantStanding(claim("1"), "first", 0, command.LockWithheld) // a delayed renewal
	l.wantStanding(claim("2"), "first", 800, command.LockWithheld)
	l.wantStanding(claim("2"), "other", 900, command.LockWithheld)
	l.wantStanding(claim("2"), "first", 900, command.LockHeld)

	// A snapshot of the machine still has that shutdown.
	l.must(&command.ReleaseLock{Tenure: "2"})
	l.wantStanding(claim("3"), "first", 900, command.LockWithheld)
}

func TestFormerQuorumsStayUntilTheNewestHasCaughtUp(t *testing.T) {
	l := managed(t)
	l.must(&command.ChangeQuorum{Timeline: 2, Quorum: twoNodes[:1]})
	outdated := &command.SettleQuorum{Timeline: 2, Quorum: twoNodes[:1], Former: 1}
	l.must(&command.ChangeQuorum{Timeline: 2, Quorum: twoNodes[1:]})
	l.must(&command.ChangeQuorum{Timeline: 2, Quorum: twoNodes[:1]})
	l.refused(outdated, "concurrently")
	if former := l.s.Primary.Former; len(former) != 3 || !slices.Equal(former[0], twoNodes) {
		t.Errorf("the former quorums are %v", former)
	}
	l.must(&command.SettleQuorum{Timeline: 2, Quorum: twoNodes[:1], Former: 3})
	if len(l.s.Primary.Former) != 0 {
		t.Errorf("the former quorums are %v", l.s.Primary.Former)
	}
}

func TestOrderIsCarriedOutOnce(t *testing.T) {
	l := managed(t)
	order := &command.SetOrder{Order: command.Order{ID: "o", Force: true}, Epoch: l.s.TakeOvers.Epoch}
	l.must(order)
	l.must(&command.ReleaseLock{Tenure: "1"})
	begin := l.failover("second", claim("2"))
	l.refused(begin, "ordered or canceled concurrently")
	begin.Order = "o"
	l.must(begin)
	fork := l.forkTo("second")
	fork.Parent, fork.Fork, fork.Timeline = 2, 900, 3
	l.must(fork)
	l.refused(order, "concurrently")
	if p := l.s.Primary; p.Order.ID != "" || p.Last.Order != "o" || StandingOf(l.s, "first") != DirectoryReplaced {
		t.Errorf("got %+v", p)
	}
}
