package chunk

import (
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/redo"
	"everpage/wal/pg"
)

// The cached runs stay right after a fork, a replaced lineage, a restart and a new horizon.
func TestClockRuns(t *testing.T) {
	const child = testBranch + 1
	lsnOf := func(xid uint32) pg.LSN { return pg.LSN(xid+1) * commitBatch / 2 }
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	w.Close()
	write := func(branch, xid uint32, seconds ...pg.Timestamp) {
		w, err := s.Writer(branch)
		noError(t, err)
		defer w.Close()
		for _, at := range seconds {
			xid++
			noError(t, w.Transaction(redo.TransactionEnd{Commit: true, XID: xid, Time: at * 1e6}, lsnOf(xid)-8, lsnOf(xid)))
		}
		noError(t, w.Commit(Progress{Start: lsnOf(0), Consistent: lsnOf(0), Readable: lsnOf(xid), Resume: lsnOf(xid)}))
	}
	check := func(branch uint32, want ...uint32) {
		t.Helper()
		runs, err := s.ClockRuns(t.Context(), branch)
		noError(t, err)
		var got []uint32
		for _, run := range runs {
			got = append(got, run.First.XID, run.Last.XID)
		}
		if !slices.Equal(got, want) {
			t.Fatalf("the runs of lineage %d begin and end with %v, want %v", branch, got, want)
		}
	}
	write(testBranch, 0, 100, 90, 9000)
	check(testBranch, 1, 3)
	write(testBranch, 3, 200, 300, 400, 389, 500)
	check(testBranch, 1, 3, 4, 6, 7, 8)

	noError(t, s.Fork(testBranch, child, lsnOf(5)))
	write(child, 5, 310, 320)
	check(child, 1, 3, 4, 7)
	noError(t, errors.Join(s.DropBranch(child), s.Fork(testBranch, child, lsnOf(5))))
	write(child, 5, 10, 20)
	check(child, 1, 3, 4, 5, 6, 7)

	noError(t, s.Flush())
	s.saveClockScans()
	if saved := s.loadClockScans()[testBranch]; !slices.Equal(saved, s.clockScans.runs[testBranch]) {
		t.Errorf("the file has the runs %v", saved)
	}
	s.clockScans.runs = nil
	noError(t, s.SetHorizon(testBranch, lsnOf(5), nil))
	check(testBranch, 5, 6, 7, 8)
}
