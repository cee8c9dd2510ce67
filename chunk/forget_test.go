package chunk

import (
	"bytes"
	"context"
	"errors"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

func TestDroppedForkIsForgotten(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	key := testPage(5, 0)
	noError(t, w.Image(key, 200, Origin{}, image(200)))
	noError(t, w.Drop(key.RelFork, 300))
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 400, Resume: 400}))
	var old bytes.Buffer
	_, err := s.ExportLayer(t.Context(), LayerSpec{Branch: testBranch, Shard: s.Shard(key)}, &old)
	noError(t, err)

	for _, c := range []struct {
		name   string
		pins   []pg.LSN
		backup Served
		kept   bool
	}{
		{"a pin sees the fork", []pg.LSN{150, 250}, Served{400, []pg.LSN{150, 250}}, true},
		{"the backup still has that pin", []pg.LSN{150}, Served{400, []pg.LSN{150, 250}}, true},
		{"the backup starts before the drop", []pg.LSN{150}, Served{299, []pg.LSN{150}}, true},
		{"only a pin from before the fork is left", []pg.LSN{150}, Served{300, []pg.LSN{150}}, false},
	} {
		noError(t, s.SetHorizon(testBranch, 400, c.pins))
		_, err := s.Collect(t.Context(), testBranch, CollectOptions{Backup: func(context.Context) Served { return c.backup }})
		noError(t, err)
		kept := false
		noError(t, s.Forks(t.Context(), testBranch, 400, func(ForkState) error {
			kept = true
			return nil
		}))
		if kept != c.kept {
			t.Errorf("%s: the fork's entry is kept: %t", c.name, kept)
		}
	}

	// The name is used again, for a file whose first page is never written.
	noError(t, w.Image(testPage(5, 1), 500, Origin{}, image(500)))
	noError(t, w.Commit(Progress{Readable: 500, Resume: 500}))
	if _, err := s.ImportLayer(t.Context(), &old); !errors.Is(err, ErrNotYet) {
		t.Errorf("a layer with the old page was not rejected: %v", err)
	}
	noError(t, samePage(s, key, 500, pageState{what: 'p', page: make(pg.Page, pg.BlockSize)}))
}

// A peer may forget a drop before this store's horizon has passed it. It would then take the old pages for those of a new
// file with the same name.
func TestLaggingStoreSendsNoDroppedPages(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	key := testPage(5, 0)
	noError(t, w.Image(key, 200, Origin{}, image(200)))
	noError(t, w.Drop(key.RelFork, 300))
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 400, Resume: 400}))
	for at, want := range map[pg.LSN]int{299: 1, 300: 0, 400: 0} {
		versions, err := s.Versions(t.Context(), testBranch, key, at)
		noError(t, err)
		if len(versions) != want {
			t.Errorf("at %d: %d versions, want %d", at, len(versions), want)
		}
	}
}

// droppedFork returns a store whose horizon has passed the drop of a page's fork. meanwhile runs before the drop.
func droppedFork(t *testing.T, key pg.PageKey, meanwhile func(*Store)) *Store {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	noError(t, w.Image(key, 200, Origin{}, image(200)))
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 250, Resume: 250}))
	noError(t, s.Flush())
	meanwhile(s)
	noError(t, w.Drop(key.RelFork, 300))
	noError(t, w.Commit(Progress{Readable: 400, Resume: 400}))
	noError(t, s.Flush())
	noError(t, s.SetHorizon(testBranch, 400, nil))
	return s
}

// collectDropped collects garbage twice, and reports whether the entry of any fork is left.
func collectDropped(t *testing.T, s *Store) (kept bool) {
	for range 2 {
		_, err := s.Collect(t.Context(), testBranch, CollectOptions{Backup: func(context.Context) Served { return Served{From: 400} }})
		noError(t, err)
	}
	noError(t, s.Forks(t.Context(), testBranch, 400, func(ForkState) error {
		kept = true
		return nil
	}))
	return kept
}

// An evicted chunk is fetched as of its eviction, so a peer could send the pages from before the drop.
func TestForkEvictedBeforeItsDropIsNotForgotten(t *testing.T) {
	key := testPage(5, 0)
	s := droppedFork(t, key, func(s *Store) {
		noError(t, s.Evict(t.Context(), testBranch, Eviction{Chunk: placement.ChunkOf(key, s.SegmentBlocks()), UpTo: 250}))
	})
	if !collectDropped(t, s) {
		t.Error("the drop was forgotten")
	}
}

func TestRunningImportBringsNoForgottenPages(t *testing.T) {
	key := testPage(5, 0)
	var old bytes.Buffer
	s := droppedFork(t, key, func(s *Store) {
		_, err := s.ExportLayer(t.Context(), LayerSpec{Branch: testBranch, Shard: s.Shard(key)}, &old)
		noError(t, err)
	})
	im, err := s.Import(testBranch, s.Shard(key), nil)
	noError(t, err)
	if collectDropped(t, s) {
		t.Fatal("the drop was not forgotten")
	}
	_, err = im.Add(t.Context(), &old)
	if !errors.Is(err, ErrNotHere) {
		t.Errorf("the import of the old page: %v", err)
	}
}
