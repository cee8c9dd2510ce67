package retention

import (
	"testing"
	"time"

	"everpage/chunk"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

func backUpTo(s *fsm.State, lsn pg.LSN) {
	s.StoreMark = "mark"
	s.Manifests = []fsm.Manifest{{Branch: 1, Shard: placement.Metadata, LSN: lsn}}
}

func TestWhatHoldsTheHorizon(t *testing.T) {
	r, history, _ := restoredHistory(t)
	r.opt.DeadAfter = time.Hour
	flushed := map[string]map[uint32]pg.LSN{"lagging": {1: 700}}
	silence := map[string]time.Duration{"silent": time.Minute, "dead": oneDay}
	const fork = 1500
	for name, c := range map[string]struct {
		change func(*fsm.State)
		want   pg.LSN
	}{
		"only the fork":         {func(*fsm.State) {}, fork},
		"a lease":               {func(s *fsm.State) { s.Leases = []fsm.Lease{{Branch: 1, LSN: 500}} }, 500},
		"a lease of one moment": {func(s *fsm.State) { s.Leases = []fsm.Lease{{Branch: 1, LSN: 500, Moment: true}} }, fork},
		"a mount": {func(s *fsm.State) {
			s.Leases = []fsm.Lease{{Branch: 1, LSN: 600, Moment: true, Mount: fsm.Mount{Mount: command.Mount{ID: "m", History: true}}}}
		}, 600},
		"a lagging node":   {func(s *fsm.State) { s.Nodes = []fsm.Node{{ID: "lagging"}} }, 700},
		"a silent node":    {func(s *fsm.State) { s.Nodes = []fsm.Node{{ID: "silent"}} }, 0},
		"a dead node":      {func(s *fsm.State) { s.Nodes = []fsm.Node{{ID: "dead"}} }, fork},
		"a lagging backup": {func(s *fsm.State) { backUpTo(s, 800) }, 800},
		"no backup yet":    {func(s *fsm.State) { s.StoreMark = "mark" }, 0},
	} {
		s := *history
		c.change(&s)
		target := Target{Branch: 1, LSN: 2000}
		r.hold(&target, &s, s.Branches[0], flushed, func(id string) time.Duration { return silence[id] })
		if target.LSN != c.want {
			t.Errorf("%s: held at %d by %q, want %d", name, target.LSN, target.HeldBy, c.want)
		}
	}
}

func TestSlotsAndTheArchiverHoldTheirWAL(t *testing.T) {
	r, s, _ := restoredHistory(t)
	const segment = 1 << 20
	s.Follow.Sender = "directory"
	s.Follow.WALSegmentSize = segment
	for want, kept := range map[pg.LSN]command.KeptFiles{
		9 * segment: {Slots: []command.KeptSlot{{Name: "unused"}}},
		5 * segment: {Slots: []command.KeptSlot{{Restart: 7 * segment}, {Restart: 5*segment + 100}}, Unarchived: 6 * segment},
		4 * segment: {Slots: []command.KeptSlot{{Restart: 7 * segment}}, Unarchived: 4 * segment},
	} {
		s.Primary.Kept.KeptFiles = kept
		target := Target{Branch: s.Main, LSN: 9 * segment}
		r.hold(&target, s, *s.Branch(0), nil, nil)
		if target.LSN != want {
			t.Errorf("held at %s by %q, want %s", target.LSN, target.HeldBy, want)
		}
	}
}

// A clock that jumps ahead must not take history away.
func TestRetentionCountsFromTheNewestCommit(t *testing.T) {
	r, s, newest := restoredHistory(t)
	if got := r.newestCommit(s); !got.Equal(newest) {
		t.Errorf("it counts from %s, want %s", got, newest)
	}
}

func TestLocalHorizonWaitsForThatOfAChild(t *testing.T) {
	r, s, _ := restoredHistory(t)
	if err := r.store.Flush(); err != nil {
		t.Fatal(err)
	}
	s.Horizons = []fsm.Horizon{{Branch: 1, Applied: 2000}, {Branch: 2, Applied: 10_000}}
	for i, step := range []struct {
		lineage uint32
		want    pg.LSN
	}{{1, 1500}, {2, 10_000}, {1, 2000}} {
		err := r.take(s, step.lineage)
		if p, _ := r.store.Progress(step.lineage); err != nil || p.Horizon != step.want {
			t.Errorf("step %d: the horizon is at %d, want %d: %v", i, p.Horizon, step.want, err)
		}
	}
}

// Expiry deletes the WAL from which missing pages could be made again.
func TestLineageExpiresOnlyOnceItsForkIsStored(t *testing.T) {
	r, s, _ := restoredHistory(t)
	for _, c := range []struct {
		horizon, backup pg.LSN
		want            bool
	}{{1500, 1500, true}, {1400, 1500, false}, {1500, 1400, false}} {
		s.Horizons = []fsm.Horizon{{Branch: 1, Planned: c.horizon, Applied: c.horizon}, {Branch: 2, Planned: 10_000, Applied: 10_000}}
		backUpTo(s, c.backup)
		if got := r.mayExpire(s, 1); got != c.want {
			t.Errorf("with the horizon at %d and the backup at %d, it may expire: %t", c.horizon, c.backup, got)
		}
	}
}

func TestRecordThatAwaitsARepairHoldsTheHorizon(t *testing.T) {
	r, s, _ := restoredHistory(t)
	w, err := r.store.Writer(2)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	if err := w.Commit(chunk.Progress{Readable: 30_000, Resume: 30_000, Unredone: &chunk.Unredone{Start: 25_000}}); err != nil {
		t.Fatal(err)
	}
	target := Target{Branch: 2, LSN: 30_000}
	r.hold(&target, s, s.Branches[1], nil, nil)
	if target.LSN != 25_000 {
		t.Errorf("the target is %+v", target)
	}
}
