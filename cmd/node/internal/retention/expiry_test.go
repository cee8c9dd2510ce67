package retention

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk"
	"everpage/cluster/command"
	"everpage/cluster/fsm"
	"everpage/cmd/node/internal/duty"
	"everpage/redo"
	"everpage/wal/pg"
)

const oneDay = 24 * time.Hour

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newStore(t *testing.T) *chunk.Store {
	store, err := chunk.Open(chunk.Options{Dir: "store", FS: vfs.NewMem(), Redoer: redo.Redoer{Major: 15}, ReserveBytes: -1})
	must(t, err)
	t.Cleanup(func() { store.Close() })
	return store
}

// restoredHistory has commits on the days 1 and 2 in lineage 1, and on the days 10 and 20 in lineage 2, which forks
// between the first two. The commit of day n ends at LSN 1000*n.
func restoredHistory(t *testing.T) (r *Retention, s *fsm.State, newest time.Time) {
	store := newStore(t)
	write := func(lineage uint32, days ...int) error {
		w, err := store.Writer(lineage)
		if err != nil {
			return err
		}
		defer w.Close()
		var end pg.LSN
		for _, n := range days {
			end = pg.LSN(1000 * n)
			newest = time.Date(2020, 1, n, 0, 0, 0, 0, time.UTC)
			if err := w.Transaction(redo.TransactionEnd{Commit: true, XID: uint32(700 + n), Time: pg.TimestampOf(newest)}, end-40, end); err != nil {
				return err
			}
		}
		return w.Commit(chunk.Progress{Start: 100, Consistent: 100, Readable: end + 100, Resume: end + 100})
	}
	if err := errors.Join(write(1, 1, 2), store.Fork(1, 2, 1500), write(2, 10, 20)); err != nil {
		t.Fatal(err)
	}
	s = &fsm.State{Main: 2, Branches: []fsm.Branch{{Number: 1}, {Number: 2, Parent: 1, Fork: 1500}}}
	return New(Options{Store: store}), s, newest
}

func TestNothingExpiresEarly(t *testing.T) {
	r, s, newest := restoredHistory(t)
	for _, c := range []struct {
		name      string
		retention time.Duration
		start     pg.LSN // of main
		outlived  bool   // lineage 1
	}{
		{"the WAL before the first commit stays", 30 * oneDay, 0, false},
		{"the first lineage may have been idle until the restore", 15 * oneDay, 1000, false},
		{"the period starts on main", 5 * oneDay, 10_000, true},
	} {
		s.Retention = c.retention
		starts := map[uint32]pg.LSN{}
		for _, b := range s.Branches {
			start, err := r.retained(s, b.Number, newest)
			if err != nil {
				t.Fatal(err)
			}
			starts[b.Number] = start
		}
		if outlived := r.outlived(s, s.Branches[0], starts); starts[2] != c.start || outlived != c.outlived {
			t.Errorf("%s: main starts at %d, and lineage 1 is outlived: %t", c.name, starts[2], outlived)
		}
	}
}

// Lineage 2 is a restore that was undone: main continues lineage 1 from a later LSN.
func TestAbandonedRestoreDoesNotShortenRetentionBySize(t *testing.T) {
	r, s, newest := restoredHistory(t)
	s.Branches = append(s.Branches, fsm.Branch{Number: 3, Parent: 1, Fork: 2100})
	s.Main = 3
	if err := r.store.Fork(1, 3, 2100); err != nil {
		t.Fatal(err)
	}
	w, err := r.store.Writer(3)
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	const end = 30_000
	if err := w.Commit(chunk.Progress{Readable: end, Resume: end}); err != nil {
		t.Fatal(err)
	}
	for start, want := range map[uint64]bool{1600: false, 2200: true} {
		s.RetentionBytes = end - start
		starts := map[uint32]pg.LSN{}
		for _, b := range s.Branches {
			starts[b.Number], err = r.retained(s, b.Number, newest)
			if err != nil {
				t.Fatal(err)
			}
		}
		if got := r.outlived(s, s.Branches[0], starts); got != want {
			t.Errorf("the retained WAL starts at %d, and lineage 1 is outlived: %t", start, got)
		}
	}
}

func TestLeaseHoldsHistoryAcrossAFork(t *testing.T) {
	r, s, _ := restoredHistory(t)
	s.Leases = []fsm.Lease{{Branch: 2, LSN: 1200, Holder: "undo"}}
	target := Target{Branch: 2, LSN: 10_000}
	r.hold(&target, s, s.Branches[1], nil, nil)
	if target.LSN != 0 || !strings.Contains(target.HeldBy, "the lease of undo") {
		t.Errorf("the target is %+v", target)
	}
}

func TestLeaseAtTheEndOfAnOutlivedLineageIsNamed(t *testing.T) {
	r, s, _ := restoredHistory(t)
	s.Horizons = []fsm.Horizon{{Branch: 2, Planned: 10_000, Applied: 10_000}}
	s.Leases = []fsm.Lease{{Branch: 1, LSN: 2100, Holder: "undo"}}
	target := Target{Branch: 1, LSN: 2100, Outlived: true}
	r.hold(&target, s, s.Branches[0], nil, nil)
	if target.LSN != 2100 || !strings.Contains(target.HeldBy, "the lease of undo") {
		t.Errorf("the target is %+v", target)
	}
}

func TestStoppedHorizonIsReported(t *testing.T) {
	x := stalls{duties: &duty.Board{}, patience: time.Hour, since: map[pending]time.Time{}}
	now := time.Now().Add(-oneDay)
	for _, c := range []struct {
		name            string
		applied         pg.LSN
		hold            holdKind
		reported, fault bool
	}{
		{"a lag begins", 100, heldByLag, false, false},
		{"it lasts", 100, heldByLag, true, true},
		{"the horizon moves", 200, heldByLag, false, false},
		{"a lease begins", 200, heldByLease, false, false},
		{"it lasts", 200, heldByLease, true, false},
		{"the primary is idle", 200, notHeld, false, false},
		{"it stays idle", 200, notHeld, false, false},
	} {
		now = now.Add(time.Hour)
		due := map[pending]error{}
		s := &fsm.State{Horizons: []fsm.Horizon{{Branch: 1, Applied: c.applied}}}
		addPendingHorizons(due, s, []Target{{Branch: 1, LSN: c.applied, hold: c.hold}})
		x.update(now, due)
		if list := x.duties.List(); (len(list) > 0) != c.reported || (c.reported && list[0].Fault() != c.fault) {
			t.Errorf("%s: the duties are %+v", c.name, list)
		}
	}
}

func TestCostsIncludeBranches(t *testing.T) {
	s := &fsm.State{Named: fsm.Named{{Number: 2, Backup: []command.BranchLayer{{Length: 300}, {Length: 40}}}}}
	if got := CostsOf(s, nil).Branches; got != 340 {
		t.Errorf("branches take %d bytes, want 340", got)
	}
}
