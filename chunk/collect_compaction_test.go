package chunk

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/chunk/format"
	"everpage/wal/pg"
)

// Collection would cancel a compaction of the range that it replaces, so it waits for that one and for no other.
func TestCollectAwaitsCompactionOfItsRange(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	key := testPage(5, 0)
	for lsn := pg.LSN(100); lsn <= 800; lsn += 100 {
		if err := errors.Join(w.Image(key, lsn, Origin{}, image(lsn)), w.Commit(Progress{Start: 100, Consistent: 100, Readable: lsn, Resume: lsn})); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(s.Flush(), s.SetHorizon(testBranch, 800, nil)); err != nil {
		t.Fatal(err)
	}
	begin := func(job int, branch uint32) pebble.CompactionInfo {
		lo, hi := format.ShardRange(branch, s.Shard(key))
		table := pebble.TableInfo{Smallest: pebble.InternalKey{UserKey: lo[:]}, Largest: pebble.InternalKey{UserKey: hi[:]}}
		info := pebble.CompactionInfo{JobID: job, Input: []pebble.LevelInfo{{Tables: []pebble.TableInfo{table}}}}
		s.compacting.Begin(info)
		return info
	}
	begin(-1, testBranch+1)
	overlapping := begin(-2, testBranch)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if got, err := s.Collect(ctx, testBranch, CollectOptions{}); !errors.Is(err, context.DeadlineExceeded) || got.Rewritten != 0 {
		t.Fatalf("during a compaction: %+v, %v", got, err)
	}
	s.compacting.End(overlapping)
	if got, err := s.Collect(t.Context(), testBranch, CollectOptions{}); err != nil || got.GoneVersions < 7 {
		t.Fatalf("after the compaction: %+v, %v", got, err)
	}
}
