package fsm

import (
	"slices"
	"testing"

	"everpage/cluster/command"
	"everpage/wal"
	"everpage/wal/pg"
)

func mountAt(role string, branch uint32, at pg.LSN) *command.PutMount {
	return &command.PutMount{
		Mount: command.Mount{ID: role, Role: role, History: role == "standby", ReportedUS: 1},
		At:    command.Position{Branch: branch, LSN: at}, Holder: "/srv/pg",
	}
}

// failedOver has lineage 2 as main, which left lineage 1 at 300.
func failedOver(t *testing.T) *line {
	l := followed(t)
	l.must(&command.SetBranch{Number: 1, Timeline: 1, Start: 100, Imported: true, Importer: "a", Main: true})
	l.must(&command.SetBranch{Number: 2, Parent: 1, Fork: 300, Timeline: 2, Imported: true, Main: true})
	l.refused(mountAt("copy", 1, 200), "cluster format")
	l.upgrade(Format)
	l.s.Format = OperationsFormat
	return l
}

func moveHorizon(l *line, branch uint32, to pg.LSN) {
	l.must(&command.PlanHorizon{Branch: branch, LSN: to})
	l.must(&command.ApplyHorizon{Branch: branch, LSN: to})
}

func TestMountStaysPinned(t *testing.T) {
	l := failedOver(t)
	l.must(mountAt("primary", 1, 300))
	moveHorizon(l, 2, 500)
	moveHorizon(l, 1, 350)
	l.must(&command.ExpireLineage{Branch: 1})
	l.must(mountAt("primary", 1, 300))
	if ExpiredAt(l.s, 1, 300) || len(l.s.Leases) != 1 {
		t.Errorf("the leases are %+v", l.s.Leases)
	}
	l.refused(mountAt("copy", 1, 299), "below the horizon")
	l.must(mountAt("copy", 1, 300))
}

func TestMountMovesAcrossAFailover(t *testing.T) {
	l := failedOver(t)
	l.must(mountAt("standby", 1, 200))
	l.must(&command.PlanHorizon{Branch: 2, LSN: 500})
	l.refused(&command.ApplyHorizon{Branch: 2, LSN: 500}, "a lease pins")
	moving := mountAt("standby", 1, 200)
	moving.Next = command.Position{Branch: 2, LSN: 400}
	l.must(moving)
	l.must(mountAt("standby", 1, 200)) // delayed
	if !slices.Contains(l.s.Pins(1), 200) || !slices.Contains(l.s.Pins(2), 400) {
		t.Fatalf("both positions must be pinned: %+v", l.s.Leases)
	}
	before := l.s.Leases[0]
	l.must(mountAt("standby", 2, 400))
	l.refused(moving, "already moved")
	l.must(&command.SetMountBackup{Lease: before.Number, Pinned: before.Mount.Pinned, Backup: command.MountStored})
	if len(l.s.Pins(1)) != 0 || l.s.OldestLease(1) != 0 || l.s.OldestLease(2) != 400 || l.s.Leases[0].Mount.Backup == command.MountStored {
		t.Errorf("after the move: %+v", l.s.Leases)
	}
}

func TestMountAfterAPageHeaderHoldsALineageThatForksBeforeIt(t *testing.T) {
	const fork pg.LSN = 0x2000000
	const afterHeader = fork + wal.LongPageHeaderSize
	for name, c := range map[string]struct {
		format   uint32
		at, held pg.LSN
	}{
		"after the header":     {SenderFormat, afterHeader, afterHeader},
		"after a record":       {SenderFormat, afterHeader + 24, 0},
		"beside older members": {SuccessorFormat, afterHeader, 0},
	} {
		l := failedOver(t)
		l.must(&command.SetBranch{Number: 3, Parent: 2, Fork: fork, Timeline: 3, Imported: true, Main: true})
		l.must(mountAt("standby", 2, c.at))
		l.s.Format = c.format
		l.s.Follow.WALSegmentSize = wal.DefaultSegmentSize
		if got := l.s.OldestLease(3); got != c.held {
			t.Errorf("%s: the new lineage is held at %s, want %s", name, got, c.held)
		}
	}
}

func TestStalledMountReleasesHistory(t *testing.T) {
	l := failedOver(t)
	expect := func(want MountHistory) {
		t.Helper()
		if got := HistoryOfMount(l.s, l.s.Leases[0]); got != want {
			t.Fatalf("the history is %q, want %q", got, want)
		}
	}
	for _, at := range []pg.LSN{200, 250} {
		for range command.StalledHours + 1 {
			l.must(mountAt("standby", 1, at))
			expect(HistoryHeld)
			l.must(&command.AgeMounts{Leases: []uint64{l.s.Leases[0].Number}})
		}
		expect(HistoryReleased)
	}
	moveHorizon(l, 2, 500)
	moveHorizon(l, 1, 300)
	l.must(mountAt("standby", 1, 250))
	expect(HistoryLost)
}

func TestMountBlocksRemovalOfHistory(t *testing.T) {
	l := failedOver(t)
	l.must(mountAt("primary", 2, 400))
	l.must(&command.Detach{})
	l.refused(&command.DropHistory{Branch: 1}, "/srv/pg")
	l.refused(&command.RemoveSource{}, "/srv/pg")
	l.must(&command.DropHistory{Branch: 2, Force: true})
	l.refused(mountAt("copy", 2, 400), "was dropped")
	l.must(&command.RemoveSource{Force: true})
	l.refused(mountAt("copy", 1, 200), "was removed")
}

func TestMountOfABranch(t *testing.T) {
	l, dev := withNamed(t)
	l.s.Format = OperationsFormat
	number := dev().Number
	server := mountAt("branch", number, 500)
	server.History = true
	l.must(server)
	moveHorizon(l, 1, 900)
	if l.s.OldestLease(number) != 500 {
		t.Error("the server does not hold the history of its branch")
	}
	l.must(mountAt("copy", number, 600))
	reset := namedBranch("dev")
	reset.Replaces = number
	reset.CreatedUS = 5
	l.refused(reset, "/srv/pg")
	l.refused(&command.DropNamedBranch{Branch: number}, "/srv/pg")
	reset.Force = true
	l.must(reset)
	l.must(mountAt("branch", dev().Number, 500))
	l.must(&command.DropNamedBranch{Branch: dev().Number})
}

func TestBackupOfNext(t *testing.T) {
	const stored, lacking = command.MountStored, command.LacksLease
	l := withSmallPrimary(t)
	expect := func(pos, next command.MountBackup, pins ...pg.LSN) {
		t.Helper()
		if m := l.s.Leases[0].Mount; m.Backup != pos || m.NextBackup != next || !slices.Equal(l.s.Pins(1), pins) {
			t.Fatalf("the lease is %+v", l.s.Leases[0])
		}
	}
	finding := func() *command.SetMountBackup {
		lease := l.s.Leases[0]
		return &command.SetMountBackup{Lease: lease.Number, Pinned: lease.Mount.Pinned, Backup: stored, NextBackup: stored}
	}
	l.must(smallPrimary(200, 250))
	stale := finding()
	l.must(smallPrimary(200, 300))
	l.must(stale)
	expect(lacking, lacking, 200, 300)
	l.must(finding())
	l.must(smallPrimary(200, 250)) // delayed
	expect(stored, stored, 200, 300)
	l.must(smallPrimary(300, 350))
	expect(stored, lacking, 300, 350)
	l.must(finding())
	l.must(smallPrimary(300, 400))
	expect(stored, lacking, 300, 400)
	l.must(finding())

	for range command.StalledHours + 1 {
		l.must(&command.AgeMounts{Leases: []uint64{l.s.Leases[0].Number}})
	}
	moveHorizon(l, 1, 450)
	expect(stored, stored, 300, 400)
	l.must(smallPrimary(400, 0))
	expect(stored, "", 400)
	l.must(smallPrimary(500, 0))
	expect(lacking, "", 500)
}
