package chunk

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/wal/pg"
)

var eagerly = CollectOptions{BytesPerSecond: 1 << 40, Worth: 1e-9}

// trimmedPair is a store that trims, with one that keeps everything as its source. Their branch has a parent.
type trimmedPair struct {
	*world
	full *world
	pins []pg.LSN
	gone uint64 // versions
}

func newTrimmedPair(t *testing.T, rng *rand.Rand) *trimmedPair {
	full := forked(t, rng)
	x := &trimmedPair{world: copied(full), full: full}
	t.Cleanup(func() {
		x.close()
		full.close()
	})
	return x
}

// grow feeds both stores, and makes that durable.
func (x *trimmedPair) grow(records int) {
	for range records {
		x.step()
	}
	for x.full.fed < x.fed {
		x.full.step()
	}
	x.full.commit()
	x.commit()
	x.flush()
	x.s.SetSource(x.full.s)
}

func (x *trimmedPair) between(lo, hi pg.LSN) pg.LSN {
	return lo + pg.LSN(x.rng.Uint64N(uint64(hi-lo)+1))
}

// trim trims some shards of a branch while records are written and pages are read. It may end with a crash in between.
func (x *trimmedPair) trim(branch uint32) {
	p, _ := x.s.Progress(branch)
	x.pins = append(x.pins[x.rng.IntN(len(x.pins)/2+1):], x.committed())
	t := Trimming{From: x.between(max(p.Start, p.Fork), p.Resume), Pins: x.pins}
	t.Shards = slices.DeleteFunc(allShards(x.world), func(placement.Shard) bool { return x.rng.IntN(4) == 0 })

	var crashed *vfs.MemFS
	opt, left, crash := eagerly, x.rng.IntN(16), vfs.CrashCloneCfg{UnsyncedDataPercent: x.rng.IntN(101), RNG: rand.New(rand.NewPCG(x.rng.Uint64(), 0))}
	opt.Note = func(Collected) {
		if left--; left == 0 {
			crashed = x.fs.CrashClone(crash)
		}
	}
	done := make(chan error, 1)
	go func() {
		got, err := x.s.Trim(context.Background(), branch, t, opt)
		x.gone += got.GoneVersions
		done <- err
	}()
	x.grow(x.rng.IntN(10))
	x.compareAt(x.between(x.s.Oldest(testBranch), x.high))
	if err := <-done; err != nil {
		x.t.Fatal(err)
	}
	if crashed != nil {
		if err := x.s.Close(); err != nil {
			x.t.Fatal(err)
		}
		x.fs, x.w = crashed, nil
		x.open()
		x.grow(x.full.fed - x.fed)
	}
}

// compareLocal reads without the source. Each page is right or refused, and answered if its coverage says so.
func (x *trimmedPair) compareLocal(at pg.LSN) (refused int) {
	x.s.SetSource(nil)
	defer x.s.SetSource(x.full.s)
	p, _ := x.s.Progress(testBranch)
	for k := range x.m.pages {
		err := samePage(x.s, k, at, x.m.pageAt(k, at))
		have := x.s.Coverage(keeperOf(p, at), x.s.Shard(k))
		if isAway(err) && !have.answers(at) {
			refused++
		} else if err != nil {
			x.dump(k)
			x.t.Fatalf("with %+v: %v", have, err)
		}
	}
	return refused
}

func keeperOf(p Progress, at pg.LSN) uint32 {
	if at <= p.Fork {
		return p.Parent
	}
	return testBranch
}

// compareHistories checks that both stores list the same versions.
func (x *trimmedPair) compareHistories(at pg.LSN) {
	list := func(s *Store, key pg.PageKey) (lsns []pg.LSN) {
		err := s.HistoryAt(context.Background(), testBranch, key, at, func(v Version) error {
			if v.LSN > x.s.Oldest(testBranch) && (imageSource{x.full}).exists(key, v.LSN) { // the others are optional
				lsns = append(lsns, v.LSN)
			}
			return nil
		})
		if err != nil {
			x.t.Fatal(err)
		}
		return lsns
	}
	for key := range x.m.pages {
		if got, want := list(x.s, key), list(x.full.s, key); !slices.Equal(got, want) {
			x.dump(key)
			x.t.Fatalf("history of %s at %s: %v, want %v", key, at, got, want)
		}
	}
}

// Whatever is trimmed, collected, fetched again or lost in a crash, every LSN reads as in the model: from the store
// alone where its coverage says so, and with the source elsewhere.
func TestTrim_Slow(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 41))
	x, refused := newTrimmedPair(t, rng), 0
	for round, rounds := 0, randtest.Rounds(6); round < rounds || (refused == 0 && round < 50); round++ {
		x.grow(40 + rng.IntN(60))
		x.trim([]uint32{testBranch, testBranch, parentBranch}[rng.IntN(3)])
		p, _ := x.s.Progress(testBranch)
		switch rng.IntN(4) {
		case 0:
			pins := slices.DeleteFunc(slices.Clone(x.pins), func(at pg.LSN) bool { return at <= p.Fork || !p.Retains(at) })
			low := max(p.Horizon, p.Fork)
			x.pin(x.between(low, (low+x.high)/2), pins...)
		case 1:
			copyLayer(t, x.full.s, x.s, LayerSpec{Branch: testBranch, Shard: placement.Shard(rng.Uint32N(x.opt.Shards))})
		}
		p, _ = x.s.Progress(testBranch)
		from, _ := x.s.Since(testBranch, placement.Shard(rng.Uint32N(x.opt.Shards)))
		for _, at := range append([]pg.LSN{x.high, from, from - 1, x.randomLSN()}, x.pins...) {
			if at >= p.Consistent && at <= x.high && x.s.isRetained(&p, at) {
				refused += x.compareLocal(at)
				x.compareAt(at)
				x.compareHistories(at)
			}
		}
		x.check()
	}
	if refused == 0 || x.gone == 0 {
		t.Errorf("%d versions were trimmed, and %d reads needed the source", x.gone, refused)
	}
}

// A store that is filled from an image layer and a delta that reaches below it, as a whole or chunk by chunk, answers
// from the start of the merged layer on. The image layer has images where the delta has deltas.
func TestFillFromMergedLayers(t *testing.T) {
	rng := rand.New(rand.NewPCG(randtest.Seed(t), 44))
	x, ctx := newTrimmedPair(t, rng), t.Context()
	var lsns [4]pg.LSN // the delta's start, the image, the merged layer's start, the end
	for i := range lsns {
		x.grow(70)
		lsns[i] = x.high
	}
	if _, err := x.s.Trim(ctx, testBranch, Trimming{Shards: allShards(x.world), From: lsns[1]}, eagerly); err != nil {
		t.Fatal(err)
	}
	open := func(s *Store, spec LayerSpec) *LayerFile {
		var b bytes.Buffer
		_, exportErr := s.ExportLayer(ctx, spec, &b)
		f, err := OpenLayer(bytes.NewReader(b.Bytes()), int64(b.Len()))
		if err := errors.Join(exportErr, err); err != nil {
			t.Fatal(err)
		}
		return f
	}
	for _, shard := range allShards(x.world) {
		layers := []*LayerFile{
			open(x.s, LayerSpec{Branch: testBranch, Shard: shard, From: lsns[1], To: lsns[1]}),
			open(x.full.s, LayerSpec{Branch: testBranch, Shard: shard, From: lsns[0], Delta: true}),
		}
		fill := func(k *placement.Chunk) {
			var b bytes.Buffer
			_, err := x.s.MergeLayers(ctx, layers, MergeSpec{From: lsns[2], Chunk: k, WithoutPins: true}, &b)
			if err == nil {
				_, err = x.s.ImportLayer(ctx, &b)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		var evictions []Eviction
		err := x.s.EvictShards(ctx, testBranch, shard, lsns[3:])
		fill(nil)
		if err == nil {
			err = x.s.Usage(ctx, testBranch, func(u ChunkUsage) error {
				if u.Shard == shard && rng.IntN(3) == 0 {
					evictions = append(evictions, Eviction{u.Chunk, lsns[3]})
				}
				return nil
			})
		}
		if err := errors.Join(err, x.s.Evict(ctx, testBranch, evictions...)); err != nil {
			t.Fatal(err)
		}
		for _, e := range evictions {
			fill(&e.Chunk)
		}
		if from, whole := x.s.Since(testBranch, shard); from != lsns[2] || !whole {
			t.Fatalf("shard %d starts at %s, complete: %t; want %s", shard, from, whole, lsns[2])
		}
	}
	x.s.SetSource(nil)
	for _, at := range []pg.LSN{lsns[2], x.between(lsns[2], lsns[3]), lsns[3]} {
		x.compareAt(at)
	}
}

// A branch may fork off below what was trimmed. It needs the source then, unless it forks at a pin.
func TestForkBelowTrimmed(t *testing.T) {
	x := newTrimmedPair(t, rand.New(rand.NewPCG(randtest.Seed(t), 42)))
	x.grow(50)
	lost := x.high
	x.grow(50)
	pinned := x.high
	x.grow(50)
	trim := func(pins ...pg.LSN) {
		t.Helper()
		if _, err := x.s.Trim(t.Context(), testBranch, Trimming{Shards: allShards(x.world), From: x.high, Pins: pins}, eagerly); err != nil {
			t.Fatal(err)
		}
	}
	trim(pinned)
	for child, fork := range []struct {
		at     pg.LSN
		source LayerSource
	}{{pinned, nil}, {lost, x.full.s}} {
		child, page := uint32(20+child), make(pg.Page, pg.BlockSize)
		if err := x.s.Fork(testBranch, child, fork.at); err != nil {
			t.Fatal(err)
		}
		trim()
		w := mustWriter(t, x.s, child)
		err := w.Commit(Progress{Start: x.m.start, Consistent: x.m.start, Readable: fork.at + 8, Resume: fork.at + 8})
		w.Close()
		if err != nil {
			t.Fatal(err)
		}
		x.s.SetSource(fork.source)
		for k := range x.m.pages {
			want := x.m.pageAt(k, fork.at)
			if err := want.compare(k, fork.at, page, x.s.Page(t.Context(), child, k, fork.at+8, page)); err != nil {
				t.Fatalf("fork at %s: %v", fork.at, err)
			}
		}
	}
}

// A collection that moves the horizon during a trim removes the sizes below it, which the trim must not go by then.
func TestCollectDuringTrim(t *testing.T) {
	x := newTrimmedPair(t, rand.New(rand.NewPCG(1, 45))) // relations grow between the two LSNs
	x.grow(100)
	from := x.high
	x.grow(100)
	opt := eagerly
	opt.Note = func(Collected) {
		if p, _ := x.s.Progress(testBranch); p.Horizon == 0 {
			x.pin(x.high)
		}
	}
	if _, err := x.s.Trim(t.Context(), testBranch, Trimming{Shards: allShards(x.world), From: from}, opt); err != nil {
		t.Fatal(err)
	}
	x.s.SetSource(nil)
	x.compareAt(x.high)
}

// A branch whose metadata is copied after its parent was trimmed beyond the fork needs the source, also after a crash.
func TestCopiedBranchBelowTrimmed(t *testing.T) {
	rng, ctx := rand.New(rand.NewPCG(1, 46)), t.Context() // the parent goes on beyond the fork
	x := newTrimmedPair(t, rng)
	x.grow(20)
	x.w.Close()
	parent, _ := x.s.Progress(parentBranch)
	var metadata bytes.Buffer
	_, err := x.s.ExportMetadata(ctx, testBranch, 0, 0, &metadata)
	if err := errors.Join(err, x.s.DropBranch(testBranch)); err != nil {
		t.Fatal(err)
	}
	if got, err := x.s.Trim(ctx, parentBranch, Trimming{Shards: allShards(x.world), From: parent.Resume}, eagerly); err != nil || got.GoneVersions == 0 {
		t.Fatalf("trim: %+v, %v", got, err)
	}
	x.fs = x.fs.CrashClone(vfs.CrashCloneCfg{}) // a dropped branch can be made again only after a restart
	if err := x.s.Close(); err != nil {
		t.Fatal(err)
	}
	x.opt.FS, x.w = x.fs, nil
	if x.s, err = Open(x.opt); err == nil {
		_, err = x.s.ImportMetadata(ctx, testBranch, &metadata)
	}
	if err != nil {
		t.Fatal(err)
	}
	x.crash()
	if _, err := x.s.Own(testBranch, allShards(x.world)...); err != nil {
		t.Fatal(err)
	}
	x.s.SetSource(x.full.s)
	x.compareAt(x.high)
}

// An import must not claim versions that a collection has removed since it brought them.
func TestTrimDuringImport(t *testing.T) {
	x := newTrimmedPair(t, rand.New(rand.NewPCG(randtest.Seed(t), 43)))
	x.grow(300)
	ctx, shard := t.Context(), x.s.Shard(testPage(5, 0)) // has the hot pages
	trimming := Trimming{Shards: []placement.Shard{shard}, From: x.high}
	var layer bytes.Buffer
	_, err := x.full.s.ExportLayer(ctx, LayerSpec{Branch: testBranch, Shard: shard}, &layer)
	if _, trimErr := x.s.Trim(ctx, testBranch, trimming, eagerly); err != nil || trimErr != nil {
		t.Fatal(err, trimErr)
	}
	im, err := x.s.Import(testBranch, shard, nil)
	if err == nil {
		_, err = im.Add(ctx, &layer)
	}
	if err != nil {
		t.Fatal(err)
	}
	if got, err := x.s.Trim(ctx, testBranch, trimming, eagerly); err != nil || got.GoneVersions == 0 {
		t.Fatalf("second trim: %+v, %v", got, err)
	}
	if err := im.Finish(); !errors.Is(err, ErrNotHere) {
		t.Errorf("the import finished with %v, and the shard has %+v", err, x.s.Coverage(testBranch, shard))
	}
	trimming.From += 8
	if _, err := x.s.Trim(ctx, testBranch, trimming, eagerly); !errors.Is(err, ErrNotYet) {
		t.Errorf("a trim beyond what is durable: %v", err)
	}
}
