package chunk

import (
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/deploy/test/randtest"
	"everpage/redo"
	"everpage/wal/pg"
)

// Every transaction above the horizon is found by its id: one that ran for long, one beside the horizon, and one just behind a fork whose parent was collected.
func TestCommitOfXID(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 1))
	const n, first, child = 1000, pg.LSN(1 << 24), testBranch + 1
	lsnOf := func(i int) pg.LSN { return first + pg.LSN(i+1)*4000 }
	xids := make([]pg.TransactionID, n)
	for i := range xids {
		xids[i] = pg.TransactionID(1000 + i)
		j := rng.IntN(i + 1)
		if rng.IntN(100) == 0 {
			xids[i], xids[j] = xids[j], xids[i]
		}
	}
	write := func(w *Writer, from int) {
		defer w.Close()
		for i := from; i < n; i++ {
			noError(t, w.Transaction(redo.TransactionEnd{Commit: true, XID: xids[i]}, lsnOf(i)-8, lsnOf(i)))
		}
		noError(t, w.Commit(Progress{Start: first, Consistent: first, Readable: lsnOf(n), Resume: lsnOf(n)}))
	}
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	write(w, 0)
	const fork = n / 2
	noError(t, s.Fork(testBranch, child, lsnOf(fork)))
	w, err := s.Writer(child)
	noError(t, err)
	write(w, fork+1)
	for _, horizon := range []int{0, 100 + rng.IntN(300), 700 + rng.IntN(200)} {
		noError(t, errors.Join(s.Flush(), s.SetHorizon(testBranch, lsnOf(horizon), nil)))
		_, err := s.Collect(t.Context(), testBranch, eagerly)
		noError(t, err)
		for branch, from := range map[uint32]int{testBranch: horizon, child: min(horizon, fork)} {
			for i := from + 1; i < n; i++ {
				if c, ok, err := s.CommitOfXID(branch, xids[i]); err != nil || !ok || c.End != lsnOf(i) {
					t.Fatalf("horizon %d, lineage %d: commit %d is found at %s: %t, %v", horizon, branch, i, c.End, ok, err)
				}
			}
		}
		_, err = s.Check(t.Context(), func(v Violation) { t.Errorf("%+v", v) })
		noError(t, err)
	}
}
