package mountserver

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"everpage/cluster/mountmode"
	"everpage/pageapi"
	"everpage/wal"
	"everpage/wal/pg"
)

func TestBaseMovesOnlyWithinTheServersHistory(t *testing.T) {
	for name, c := range map[string]struct {
		node     fakeNode
		timeline pg.TimelineID // of the server
		refusal  string
	}{
		"the same history":              {fakeNode{}, 1, ""},
		"a failover that both follow":   {fakeNode{failover: baseLSN + 8}, 2, ""},
		"the server missed a failover":  {fakeNode{failover: baseLSN + 8}, 1, errDiverged.Error()},
		"the nodes missed a failover":   {fakeNode{}, 2, errNodesBehind.Error()},
		"a failover before the base":    {fakeNode{failover: baseLSN - 8}, 2, errDiverged.Error()},
		"other WAL at the base":         {fakeNode{state: 1}, 1, errDiverged.Error()},
		"the position cannot be pinned": {fakeNode{refusesPins: true}, 1, "cannot be pinned"},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEvictor(t, c.node, pageapi.MountStandby)
			err := e.advance(t.Context(), endOf(c.timeline))
			if c.refusal == "" {
				must(t, err)
			} else if err == nil || !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("%v, want %q", err, c.refusal)
			}
			if moved := e.dir.Base().LSN != baseLSN; moved != (c.refusal == "") {
				t.Errorf("the base is at %s", e.dir.Base().LSN)
			}
		})
	}
}

// A lineage that ends at a page boundary is readable up to the end of the next header, which lies beyond a fork there.
func TestBaseMovesAcrossAForkAtAPageBoundary(t *testing.T) {
	const segment, page pg.LSN = 0x2000000, 0x1FFE000
	for name, c := range map[string]struct {
		fork, base pg.LSN
		want       error
	}{
		"at a segment":                       {segment, segment, nil},
		"after the header of a segment":      {segment, segment + wal.LongPageHeaderSize, nil},
		"after the header of a page":         {page, page + wal.ShortPageHeaderSize, nil},
		"after a record beyond the fork":     {segment, segment + wal.LongPageHeaderSize + 24, errDiverged},
		"beyond the short header of a page":  {page, page + wal.LongPageHeaderSize, errDiverged},
		"after the header of the later page": {page, segment + wal.LongPageHeaderSize, errDiverged},
	} {
		t.Run(name, func(t *testing.T) {
			e := newEvictor(t, fakeNode{failover: c.fork}, pageapi.MountStandby)
			from := pageapi.Position{Branch: 1, LSN: c.base}
			_, _, err := e.chooseBase(t.Context(), from, goal{endLSN, 2})
			if !errors.Is(err, c.want) {
				t.Errorf("got %v, want %v", err, c.want)
			}
		})
	}
}

func TestGoalAfterAPageHeaderIsOnBothTimelines(t *testing.T) {
	const fork pg.LSN = 0x2000000
	e := newEvictor(t, fakeNode{failover: fork}, pageapi.MountStandby)
	from := pageapi.Position{Branch: 1, LSN: fork - 64}
	for _, timeline := range []pg.TimelineID{1, 2} {
		_, _, err := e.chooseBase(t.Context(), from, goal{fork + wal.LongPageHeaderSize, timeline})
		if err != nil {
			t.Errorf("on timeline %d: %v", timeline, err)
		}
	}
}

func endOf(timeline pg.TimelineID) goalFinder {
	return func(context.Context, pg.ControlFile) (goal, error) { return goal{endLSN, timeline}, nil }
}

func TestMoveIsDescribedByOneCluster(t *testing.T) {
	e := newEvictor(t, fakeNode{}, pageapi.MountStandby)
	if err := e.checkContinues(t.Context(), 1, "predecessor"); err == nil || !strings.Contains(err.Error(), "was replaced") {
		t.Errorf("after a recovery: %v", err)
	}
}

func TestPromotedStandbyStopsEvicting(t *testing.T) {
	e := newEvictor(t, fakeNode{}, pageapi.MountPrimary)
	must(t, e.advance(t.Context(), endOf(1)))
	e.evictWhileLimited(t.Context())
	if base := e.dir.Base(); base.LSN != baseLSN || !base.Final {
		t.Errorf("the base is at %s, and final: %t", base.LSN, base.Final)
	}
}

func TestPrimaryMovesOnlyToWhatIsStored(t *testing.T) {
	for _, stored := range []pg.LSN{baseLSN, endLSN} {
		e := newEvictor(t, fakeNode{storedTo: stored}, pageapi.MountPrimary)
		e.Origin.Registration.Stored = mountmode.Small.Stored()
		err := e.advance(t.Context(), endOf(1))
		if base := e.dir.Base().LSN; base != stored || errors.Is(err, errStoreBehind) != (stored == baseLSN) {
			t.Errorf("the store ends at %s, and the base is at %s: %v", stored, base, err)
		}
	}
}

func TestPromotedServerMovesOnItsNewTimeline(t *testing.T) {
	promoted := pg.ControlFile{State: pg.DBInProduction, Copy: pg.CheckPoint{Timeline: 1}, MinRecoveryPoint: baseLSN, MinRecoveryTimeline: 2}
	if got, err := lastWrite(t.Context(), promoted); err != nil || got != (goal{endOfWAL, 2}) {
		t.Errorf("the goal is %v: %v", got, err)
	}
}

func TestGoalOfAnInterruptedMoveIsPassed(t *testing.T) {
	e := newEvictor(t, fakeNode{storedTo: endLSN}, pageapi.MountPrimary)
	e.Origin.Registration.Stored = mountmode.Small.Stored()
	for _, c := range []struct{ goal, base pg.LSN }{{endLSN - 8, baseLSN}, {endLSN, endLSN}} {
		must(t, e.advance(t.Context(), func(context.Context, pg.ControlFile) (goal, error) { return goal{c.goal, 1}, nil }))
		if base := e.dir.Base().LSN; base != c.base {
			t.Errorf("after a move to %s, the base is at %s", c.goal, base)
		}
	}
}

func TestBaseWaitsForTheServerToRemoveADroppedTable(t *testing.T) {
	const dropped = baseLSN + 0x23
	e := newEvictor(t, fakeNode{blocks: 256, dropped: dropped}, pageapi.MountStandby)
	e.budget.resize(16 << 20)
	must(t, e.advance(t.Context(), endOf(1)))
	err := e.advance(t.Context(), endOf(1))
	if !errors.Is(err, errRemovalPending) || !strings.Contains(err.Error(), tablePath) {
		t.Errorf("the second move: %v", err)
	}
	if base, local := e.dir.Base().LSN, localPages(t, e); base != dropped-1 || local > 0 {
		t.Errorf("the base is at %s, and %d pages were fetched", base, local)
	}
	must(t, e.dir.Remove(tablePath))
	must(t, e.advance(t.Context(), endOf(1)))
	if base := e.dir.Base().LSN; base != endLSN {
		t.Errorf("after the removal, the base is at %s", base)
	}
}

func TestOrphanedTableIsFetchedOnceWaitingCostsMore(t *testing.T) {
	e := newEvictor(t, fakeNode{blocks: 256, dropped: baseLSN + 1}, pageapi.MountStandby)
	e.budget.resize(1 << 20)
	writeZeros(t, e, "other", 512)
	must(t, e.advance(t.Context(), endOf(1)))
	if base, local := e.dir.Base().LSN, localPages(t, e); base == baseLSN || local != 256 {
		t.Errorf("the base is at %s, and %d pages were fetched", base, local)
	}
}

// A store may lag by any time, or be unable to recover the positions up to some LSN.
func TestMovesReachAStoreThatLagsOrLacksOldPositions(t *testing.T) {
	for name, c := range map[string]struct{ lag, first int }{"lags": {lag: 3600}, "damaged": {first: 100}} {
		synctest.Test(t, func(t *testing.T) {
			var unstored unstoredGoal
			for second := 1; second < 4*3600; second++ { // the server writes one byte in each
				want := unstored.choose(goal{pg.LSN(second), 1})
				if at := int(want.lsn); at <= second-c.lag && at >= c.first {
					return
				}
				unstored = unstored.missed(want)
				time.Sleep(time.Second)
			}
			t.Errorf("%s: the base never moves", name)
		})
	}
}
