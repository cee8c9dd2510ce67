//go:build long

package e2e

import (
	"fmt"
	"path/filepath"
	"testing"

	"everpage/deploy/test/nodetest"
	"everpage/deploy/test/pgtest"
	"everpage/wal/disk"
)

// One disk budget holds for all sources of a node. The large source makes room, the small one keeps its pages, and both
// still answer as their primaries do.
func TestSourcesShareTheDiskBudget(t *testing.T) {
	t.Parallel()
	const budget = 48 << 20
	dir := t.TempDir()
	n := nodetest.New(t, nodetest.Config{Binary: everpage, Data: filepath.Join(dir, "data"),
		Args: []string{"--store", "file://" + filepath.Join(dir, "objects"), "--disk-budget", fmt.Sprint(budget), "--backup-every", "2s", "--archive-every", "1s"}})
	primaries := map[string]*pgtest.Server{}
	for _, name := range []string{"small", "large"} {
		s := pgtest.New(t, pgtest.Config{Settings: primarySettings(nil), InitdbArgs: []string{"--wal-segsize=1"}})
		if primaries[name] = s; name == "large" {
			s.MustSQL(t, "postgres", "create table f as select sha512(i::text::bytea) a, sha512((-i)::text::bytea) b from generate_series(1, 400000) i", "vacuum freeze f")
		}
		attach(t, n.Source(name), s)
		caughtUp(t, n.Source(name), s)
	}
	evictions := func(source string) uint64 {
		var st struct {
			Nodes []struct {
				Budget struct{ Evictions uint64 } `json:"budget"`
			}
		}
		if err := n.Source(source).JSON(t.Context(), &st, "status"); err != nil || len(st.Nodes) != 1 {
			t.Fatalf("status of %s: %+v, %v", source, st, err)
		}
		return st.Nodes[0].Budget.Evictions
	}
	eventually(t, "the data directory fits the budget", func() (bool, string) {
		used, evicted := disk.Used(n.Data()), evictions("large")
		return used <= budget && evicted > 0, fmt.Sprintf("%d bytes after %d evictions", used, evicted)
	})
	if evicted := evictions("small"); evicted > 0 {
		t.Errorf("the small source has lost %d chunks", evicted)
	}
	for name, s := range primaries {
		compareStopped(t, n.Source(name), s)
	}
}
