package chunk

import (
	"testing"
	"time"

	"everpage/chunk/format"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/wal/pg"
)

// TestTablesLikeStairs lays tables over each other like the steps of a stair: there are too many levels of them, but no
// key is under more than two, so the database compacts nothing, and whoever waited for that would wait for ever.
func TestTablesLikeStairs(t *testing.T) {
	s := cleanStore(t, testOptions(vfs.NewMem()))
	for step := range 2 * maxSublevels {
		for block := range 2 {
			p := format.MakePrefix(format.ClassPage, 1, 1663, 5, 16384, 0, uint32(step+block))
			if err := database(s).Set(p.AppendKey(nil, pg.LSN(step+1)), []byte("step"), pebble.NoSync); err != nil {
				t.Fatal(err)
			}
		}
		if err := database(s).Flush(); err != nil {
			t.Fatal(err)
		}
	}
	if n := database(s).Metrics().Levels[0].Sublevels; n < maxSublevels {
		t.Fatalf("%d sublevels: the stair is compacted, and this test tests nothing", n)
	}
	done := make(chan error, 1)
	go func() { done <- s.awaitCompactions() }()
	select {
	case err := <-done:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(20 * time.Second):
		t.Fatal("a new table waits for a compaction that is not under way")
	}
}
