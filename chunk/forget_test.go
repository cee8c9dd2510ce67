package chunk

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/redo"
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
		{"a pin sees the fork", []pg.LSN{150, 250}, Served{From: 400, Pins: []pg.LSN{150, 250}}, true},
		{"the backup still has that pin", []pg.LSN{150}, Served{From: 400, Pins: []pg.LSN{150, 250}}, true},
		{"the backup starts before the drop", []pg.LSN{150}, Served{From: 299, Pins: []pg.LSN{150}}, true},
		{"only a pin from before the fork is left", []pg.LSN{150}, Served{From: 300, Pins: []pg.LSN{150}}, false},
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

// emptyBackup describes layers that start before all drops, end at an LSN and have no page.
func emptyBackup(to pg.LSN, failure error) CollectOptions {
	absent := func(_ context.Context, forks []pg.RelFork, _ pg.LSN) ([]pg.RelFork, error) { return forks, failure }
	return CollectOptions{Worth: 1e-9, Backup: func(context.Context) Served { return Served{To: to, Absent: absent} }}
}

// droppedForks lists the forks whose last entry at an LSN is a drop.
func droppedForks(t *testing.T, s *Store, at pg.LSN) (forks []pg.RelFork) {
	noError(t, s.Forks(t.Context(), testBranch, at, func(f ForkState) error {
		if !f.Exists {
			forks = append(forks, f.Fork)
		}
		return nil
	}))
	return forks
}

func TestSearchOfTheBackupMustBeComplete(t *testing.T) {
	s := droppedFork(t, testPage(5, 0), func(*Store) {})
	_, err := s.Collect(t.Context(), testBranch, CollectOptions{})
	noError(t, err)
	for _, c := range []struct {
		name string
		opt  CollectOptions
		kept int
	}{
		{"the layers end before the drop", emptyBackup(299, nil), 1},
		{"the search fails", emptyBackup(300, errors.New("unavailable")), 1},
		{"the layers have no page", emptyBackup(300, nil), 0},
	} {
		_, err := s.ForgetDropped(t.Context(), testBranch, c.opt)
		noError(t, err)
		if kept := droppedForks(t, s, 400); len(kept) != c.kept {
			t.Errorf("%s: kept %v", c.name, kept)
		}
	}
}

// Another store may have images of a nested copy, and upload them.
func TestSearchOfTheBackupSparesNestedCopies(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	key := testPage(5, 0)
	dir := func(n uint32) redo.DatabaseDir { return redo.DatabaseDir{Spc: key.Spc, DB: key.DB + n} }
	noError(t, w.Image(key, 200, Origin{}, image(200)))
	noError(t, w.CopyDatabase(dir(0), dir(1), 210))
	noError(t, w.CopyDatabase(dir(1), dir(2), 220))
	noError(t, w.CopyDatabase(dir(0), dir(3), 230))
	noError(t, w.DropDatabase(dir(2), 240))
	noError(t, w.DropDatabase(dir(3), 250))
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 400, Resume: 400}))
	noError(t, s.Flush())
	noError(t, s.SetHorizon(testBranch, 400, nil))
	_, err := s.Collect(t.Context(), testBranch, emptyBackup(400, nil))
	noError(t, err)
	if kept := droppedForks(t, s, 400); len(kept) != 1 || kept[0].DB != dir(2).DB {
		t.Errorf("kept %v", kept)
	}
}

func TestSmallDroppedForksBesideLargeOnesAreForgotten(t *testing.T) {
	opt := testOptions(vfs.NewMem())
	opt.Shards = 1
	s, w := openWriter(t, opt)
	for block := range pg.BlockNumber(20) {
		noError(t, w.Image(testPage(4, block), 150, Origin{}, image(150)))
	}
	key := testPage(5, 0)
	noError(t, w.Image(key, 200, Origin{}, image(200)))
	noError(t, w.Drop(key.RelFork, 300))
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 400, Resume: 400}))
	noError(t, s.Flush())
	noError(t, s.SetHorizon(testBranch, 400, nil))
	collectDropped(t, s)
	if kept := droppedForks(t, s, 400); len(kept) != 0 {
		t.Errorf("kept %v", kept)
	}
}

func TestRemovedMetadataIsForgotten(t *testing.T) {
	s, w := openWriter(t, testOptions(vfs.NewMem()))
	for xid := range uint32(3) {
		prepared := pg.LSN(200 + 100*xid)
		noError(t, w.Meta(redo.MetaTwoPhase, [2]uint32{xid}, prepared, []byte("state")))
		noError(t, w.Meta(redo.MetaTwoPhase, [2]uint32{xid}, prepared+50, nil))
	}
	noError(t, w.Commit(Progress{Start: 100, Consistent: 100, Readable: 500, Resume: 500}))
	noError(t, s.Flush())
	noError(t, s.SetHorizon(testBranch, 420, []pg.LSN{220}))
	_, err := s.Collect(t.Context(), testBranch, emptyBackup(0, nil))
	noError(t, err)

	r, err := s.reader()
	noError(t, err)
	defer r.release()
	var kept []uint32
	for xid := range uint32(3) {
		p := metaPrefix(testBranch, redo.MetaTwoPhase, [2]uint32{xid})
		_, found, err := r.newest(&p, 500)
		noError(t, err)
		if found {
			kept = append(kept, xid)
		}
	}
	if !slices.Equal(kept, []uint32{0, 2}) {
		t.Errorf("kept %v, want those that the pin and the horizon see", kept)
	}
}
