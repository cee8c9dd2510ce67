package backup

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

func TestLaggingNodeUploadsNoExpiredHistory(t *testing.T) {
	w, objects, dir := threeUploads(t)
	u, _ := w.uploader(objects, dir)
	pin := w.lsns[0]
	horizon := w.lsns[1]
	w.expire(horizon, pin)
	for _, c := range []struct {
		name     string
		layers   []Layer // of the manifest that the export replaces
		retained chunk.Served
		want     error
	}{
		{"the node is current", []Layer{{Lo: horizon}}, chunk.Served{From: horizon, Pins: []pg.LSN{pin}}, nil},
		{"the backup lags as well", []Layer{{Lo: pin}}, chunk.Served{From: w.lsn}, nil},
		{"the backup starts later", []Layer{{Lo: w.lsn}}, chunk.Served{From: w.lsn, Pins: []pg.LSN{pin}}, errLagging},
		{"the pin has ended", []Layer{{Lo: horizon}}, chunk.Served{From: horizon}, errLagging},
		{"the manifest is lost", nil, chunk.Served{From: horizon, Pins: []pg.LSN{pin}}, nil},
		{"the manifest is lost and the horizon has moved", nil, chunk.Served{From: w.lsn, Pins: []pg.LSN{pin}}, errLagging},
	} {
		u.opt.Retained = func(context.Context, uint32) (chunk.Served, error) { return c.retained, nil }
		m := u.emptyManifest(shardKey{testBranch, 0})
		m.Layers = c.layers
		if _, err := u.export(t.Context(), m, 0, w.lsn, io.Discard); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestServedIncludesThePinsOfImageLayers(t *testing.T) {
	w := newWorld(t, 3)
	objects := storetest.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	u.policy.imageShare = 1
	u.policy.imageSaves = 1
	w.uploads(u, 2, len(w.keys))
	pin := w.lsns[0]
	w.expire(w.lsn, pin)
	for _, m := range w.manifests(u) { // the base layers stay as they are, without the pin
		u.merges.avoided[m.Layers[0].key()] = time.Now()
	}
	w.uploads(u, 12, 600)

	i := slices.IndexFunc(w.manifests(u), func(m *Manifest) bool { return m.Image != nil && m.Lo() < pin })
	if i < 0 {
		t.Fatal("no shard has an image layer above its first base layer")
	}
	ref := registry.Current(testBranch, w.manifests(u)[i].Shard).Ref
	served, err := Served(t.Context(), objects, []string{ref})
	if err != nil || !slices.Contains(served.Pins, pin) {
		t.Errorf("the backup serves %+v, which lacks %s: %v", served, pin, err)
	}
}

// forgetDropped collects garbage as a node does, and returns the dropped forks that keep their key.
func (w *world) forgetDropped(objects store.Store, registry Registry) (kept []pg.RelFork) {
	ctx := w.t.Context()
	var refs []string
	for shard := range placement.Shard(w.s.Shards()) {
		refs = append(refs, registry.Current(testBranch, shard).Ref)
	}
	served, err := Served(ctx, objects, refs)
	w.must(err)
	_, err = w.s.Collect(ctx, testBranch, chunk.CollectOptions{Backup: func(context.Context) chunk.Served { return served }})
	w.must(err)
	w.must(w.s.Forks(ctx, testBranch, w.lsn, func(f chunk.ForkState) error {
		if !f.Exists {
			kept = append(kept, f.Fork)
		}
		return nil
	}))
	return kept
}

// record ingests one WAL record.
func (w *world) record(write func(*chunk.Writer)) {
	wr, err := w.s.Writer(testBranch)
	w.must(err)
	defer wr.Close()
	w.lsn += 8
	write(wr)
	p, _ := w.s.Progress(testBranch)
	p.Readable = w.lsn
	p.Resume = w.lsn
	w.must(wr.Commit(p))
}

// The base layers are older than the drops. Exactly the files of which no layer has a page are forgotten.
func TestOldBaseLayersKeepOnlyTheirOwnDroppedFiles(t *testing.T) {
	w := newWorld(t, randtest.Seed(t))
	objects := storetest.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	w.grow(len(w.keys))
	var forks, written []pg.RelFork
	for range 3 { // a base layer and two deltas
		var pages []pg.PageKey
		for range 40 {
			fork := w.keys[0].RelFork
			fork.Rel = pg.Oid(20000 + len(forks))
			forks = append(forks, fork)
			w.record(func(wr *chunk.Writer) { w.must(wr.Create(fork, w.lsn)) })
			if w.rng.IntN(3) == 0 {
				written = append(written, fork)
				pages = append(pages, pg.PageKey{RelFork: fork, Block: w.rng.Uint32N(3 * w.s.SegmentBlocks())})
			}
		}
		w.must(w.rewrite(pages))
		w.must(u.upload(t.Context()))
	}
	for _, fork := range forks {
		w.record(func(wr *chunk.Writer) { w.must(wr.Drop(fork, w.lsn)) })
	}
	w.must(u.upload(t.Context()))
	w.expire(w.lsn)
	if kept := w.forgetDropped(objects, registry); !slices.Equal(kept, written) {
		t.Errorf("kept %v, want %v", kept, written)
	}
}

func TestMetadataShrinksOnceFilesAreForgotten(t *testing.T) {
	w := newWorld(t, 3)
	objects := storetest.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	w.uploads(u, 2, len(w.keys))
	w.record(func(wr *chunk.Writer) {
		fork := w.keys[0].RelFork
		for fork.Rel = 20000; fork.Rel < 21000; fork.Rel++ {
			w.must(wr.Create(fork, w.lsn))
			w.lsn += 8
			w.must(wr.Drop(fork, w.lsn))
		}
	})
	metadataBytes := func() int64 {
		w.must(u.upload(t.Context()))
		return u.known[shardKey{testBranch, placement.Metadata}].Bytes()
	}
	w.must(u.upload(t.Context()))
	w.expire(w.lsn)
	before := metadataBytes() // a new base layer, which precedes garbage collection
	w.forgetDropped(objects, registry)
	if after := metadataBytes(); after > before/4 {
		t.Errorf("the metadata takes %d bytes, before %d", after, before)
	}
}

// overtakenTarget calls meanwhile just before an import begins, or when its first layers are merged.
type overtakenTarget struct {
	*chunk.Store
	before    bool
	meanwhile func()
}

func (o overtakenTarget) Import(branch uint32, shard placement.Shard, k *placement.Chunk) (*chunk.Import, error) {
	if o.before {
		o.meanwhile()
	}
	return o.Store.Import(branch, shard, k)
}

func (o overtakenTarget) MergeLayers(ctx context.Context, layers []*chunk.LayerFile, spec chunk.MergeSpec, w io.Writer) (chunk.Layer, error) {
	o.meanwhile()
	return o.Store.MergeLayers(ctx, layers, spec, w)
}

// After a fill has read its manifest, another one completes the shard, and a file is forgotten. The first fill must not
// go on with any layers of its outdated manifest.
func TestOvertakenFillBringsNoForgottenPages(t *testing.T) {
	t.Run("before its import", func(t *testing.T) { testOvertakenFill(t, true) })
	t.Run("during its import", func(t *testing.T) { testOvertakenFill(t, false) })
}

func testOvertakenFill(t *testing.T, before bool) {
	ctx := t.Context()
	w := newWorld(t, 3)
	objects := storetest.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	u.policy.imageShare = 1
	u.policy.imageSaves = 1
	w.uploads(u, 2, len(w.keys))
	w.uploads(u, 12, 600)
	i := slices.IndexFunc(w.manifests(u), func(m *Manifest) bool { return m.Image != nil })
	if i < 0 {
		t.Fatal("no shard has an image layer")
	}
	key := shardKey{testBranch, w.manifests(u)[i].Shard}
	page := pg.PageKey{RelFork: w.keys[0].RelFork}
	page.Rel = 20000
	for w.s.Shard(page) != key.shard {
		page.Rel++
	}
	w.must(w.rewrite([]pg.PageKey{page}))
	w.record(func(wr *chunk.Writer) { w.must(wr.Drop(page.RelFork, w.lsn)) })
	w.must(u.upload(ctx))
	w.expire(w.lsn)
	w.must(w.s.EvictShards(ctx, testBranch, key.shard, []pg.LSN{w.lsn}))

	fill := func(target Target) error {
		f := &ShardRestorer{Source: NewSource(objects, registry), Store: objects, Target: target, Log: slog.New(slog.DiscardHandler)}
		f.Start = func(uint32, bool) pg.LSN { return w.lsn }
		return f.fill(ctx, key)
	}
	overtake := func() {
		w.must(fill(w.s))
		w.must(u.upload(ctx))
		if slices.Contains(w.forgetDropped(objects, registry), page.RelFork) {
			t.Fatal("the file was not forgotten")
		}
	}
	if err := fill(overtakenTarget{w.s, before, sync.OnceFunc(overtake)}); err == nil {
		t.Error("the overtaken fill succeeded")
	}
	versions, err := w.s.Versions(ctx, testBranch, page, w.lsn)
	if err != nil || len(versions) > 0 {
		t.Errorf("%d versions of the forgotten page are back: %v", len(versions), err)
	}
}
