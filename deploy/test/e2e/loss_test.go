package e2e

import (
	"path/filepath"
	"testing"
	"time"

	"everpage/deploy/test/losstest"
	"everpage/deploy/test/randtest"
)

// TestNodesAreLost_Slow is the short form of `make long SUITE=loss`.
func TestNodesAreLost_Slow(t *testing.T) {
	t.Parallel()
	random := randtest.New(t)
	r, err := losstest.Run(t.Context(), losstest.Options{
		Binary: everpage, Dir: filepath.Join(t.TempDir(), "loss"), Seed: random.Uint64(), Scale: 1, Load: 3 * time.Second, LSNs: 3, Stock: 1, Logf: t.Logf,
		Args: []string{"--memtable-size", "2000000"},
	})
	noError(t, err)
	if r.LSNs < 3 || r.Stock < 1 || r.Commits == 0 || r.LostCommits == 0 {
		t.Errorf("only %+v", r)
	}
	t.Logf("%+v", r)
}
