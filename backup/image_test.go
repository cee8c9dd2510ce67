package backup

import (
	"bytes"
	"errors"
	"log/slog"
	"slices"
	"testing"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// Image layers bound what a read of the newest pages takes. Pages are the same through them: also where deltas were merged across one, and when it is lost.
func TestImageLayers(t *testing.T) {
	w, objects, dir := newWorld(t, randtest.Seed(t)), storetest.NewMemory(), t.TempDir()
	u, registry := w.uploader(objects, dir)
	const most = minMerged + 1
	u.policy.maxLayers, u.policy.imageShare = most, 1
	w.grow(len(w.keys))
	manifests := func() []*Manifest {
		inv, err := TakeInventory(t.Context(), objects, registry, []uint32{testBranch}, testShards)
		if err != nil {
			t.Fatal(err)
		}
		return inv.Lists[1:] // without the metadata's
	}
	compare := func() {
		t.Helper()
		s := w.uploaded(u, objects)
		s.SetSource(NewSource(objects, registry))
		want, got := make(pg.Page, pg.BlockSize), make(pg.Page, pg.BlockSize)
		for _, at := range w.lsns[max(0, len(w.lsns)-6):] {
			for _, key := range w.keys {
				if err := errors.Join(w.s.Page(t.Context(), testBranch, key, at, want), s.Page(t.Context(), testBranch, key, at, got)); err != nil || !bytes.Equal(got, want) {
					t.Fatalf("page %s at %s differs: %v", key, at, err)
				}
			}
		}
	}
	for round := range most + 1 {
		if u.policy.imageSaves = 1 << 10; round >= most-2 { // the last image layers stay while the deltas are merged
			u.policy.imageSaves = minImageSaves
		}
		compare()
		for _, m := range manifests() {
			if round == most-3 && m.Bytes() > 1<<16 && bytesOf(m.path(m.Hi, true)) > m.Bytes()*3/4 {
				t.Errorf("round %d: shard %d lacks a recent image layer", round, m.Shard)
			}
		}
		if round < most {
			w.grow(200)
			w.grow(200)
		}
	}
	if _, err := collector(t, objects, dir).Collect(t.Context(), false); err != nil {
		t.Fatal(err)
	}
	scrubbed(t, objects, dir, 0)
	across := 0
	for _, m := range manifests() {
		if m.Image == nil {
			continue
		}
		if p := m.path(m.Hi, true); len(p) == 2 && p[1] == *m.Image && p[0].Lo < m.Image.Hi {
			across++
		}
		if _, err := objects.Stat(t.Context(), m.Image.Object); err != nil {
			t.Errorf("an image layer was collected: %v", err)
		}
		if err := objects.Delete(t.Context(), m.Image.Object); err != nil {
			t.Fatal(err)
		}
		if m.Shard%2 == 0 {
			if err := objects.Put(t.Context(), m.Image.Object, store.Bytes([]byte("cut short"))); err != nil {
				t.Fatal(err)
			}
		}
	}
	if _, err := collector(t, objects, dir).Collect(t.Context(), false); err != nil {
		t.Errorf("a lost image layer stops the collection: %v", err)
	}
	if across == 0 {
		t.Error("no delta reaches across an image layer")
	}
	compare()
}

// A read of any past moment ends at an image layer shortly before it. Such layers survive merges and garbage
// collection, may be lost, and expire with the history.
func TestOlderImageLayers(t *testing.T) {
	const uploads = 60
	w, objects, dir := newWorld(t, randtest.Seed(t)), storetest.NewMemory(), t.TempDir()
	w.s, w.keys = openStoreOf(t, worldBlocks), w.keys[:worldBlocks] // one chunk, whose first page never changes
	u, registry := w.uploader(objects, dir)
	u.policy.maxLayers, u.policy.imageSaves, u.policy.imageSpacing = minMerged+1, 1, 1
	w.grow(len(w.keys))
	for range uploads {
		w.must(u.upload(t.Context()))
		w.must(w.rewrite(w.keys[1:]))
		w.lsns = append(w.lsns, w.lsn-pg.BlockSize, w.lsn)
	}
	verify := func() *Manifest {
		t.Helper()
		s, src := w.uploaded(u, objects), NewSource(objects, registry)
		_, err := collector(t, objects, dir).Collect(t.Context(), false)
		w.must(err)
		s.SetSource(src)
		w.compare(s, w.lsn)
		m, err := src.manifest(t.Context(), shardKey{testBranch, w.s.Shard(w.keys[0])})
		w.must(err)
		return m
	}
	m := verify()
	scrubbed(t, objects, dir, 0)
	for _, at := range w.lsns {
		if n := bytesOf(m.path(at, true)); n > m.Bytes()/2 {
			t.Fatalf("a read at %s passes through %d of %d bytes", at, n, m.Bytes())
		}
	}
	if n := bytesOf(m.OlderImages); n > m.Bytes()/imageShare || len(m.Layers) > uploads*2/3 {
		t.Errorf("older image layers take %d bytes, and %d other layers %d", n, len(m.Layers), m.Bytes())
	}

	lost := m.OlderImages[0]
	w.must(objects.Delete(t.Context(), lost.Object))
	verify()

	w.expire(lost.Hi + 1)
	after := verify()
	if !slices.Equal(after.OlderImages, m.OlderImages[1:]) {
		t.Errorf("with the horizon after the first of %v, the older image layers are %v", m.OlderImages, after.OlderImages)
	}
	scrubbed(t, objects, dir, 0)
}

// A fill of recent history needs no layer below the newest image layer, or below the previous one if that is lost.
func TestFillSkipsOldLayers(t *testing.T) {
	w, objects := newWorld(t, randtest.Seed(t)), storetest.NewMemory()
	w.s, w.keys = openStoreOf(t, worldBlocks), w.keys[:worldBlocks]
	u, registry := w.uploader(objects, t.TempDir())
	u.policy.imageSaves, u.policy.imageSpacing, u.policy.imageShare = 1, 1, 1
	w.grow(len(w.keys))
	for range 12 {
		w.must(w.rewrite(w.keys))
		w.must(u.upload(t.Context()))
	}
	pages := func() []byte {
		dst := make([]byte, len(w.keys)*pg.BlockSize)
		w.must(w.s.Pages(t.Context(), testBranch, w.keys[0].RelFork, 0, w.lsn, dst))
		return dst
	}
	want, k := pages(), placement.ChunkOf(w.keys[0], worldBlocks)
	f := &ShardRestorer{Source: NewSource(objects, registry), Store: objects, Target: w.s, Log: slog.New(slog.DiscardHandler),
		Start: func(uint32, bool) pg.LSN { return w.lsn }}
	m, err := f.Source.manifest(t.Context(), shardKey{testBranch, w.s.Shard(w.keys[0])})
	w.must(err)
	if len(m.OlderImages) == 0 {
		t.Fatal("no older image layer was retained")
	}
	for _, lost := range []Layer{m.Layers[0], *m.Image} {
		w.must(objects.Delete(t.Context(), lost.Object))
		f.Source = NewSource(objects, registry)
		w.must(w.s.Evict(t.Context(), testBranch, chunk.Eviction{Chunk: k, UpTo: w.lsn}))
		if n, err := f.ChunkBytes(t.Context(), testBranch, k); err != nil || n == 0 || n > int64(len(want)) {
			t.Errorf("without %s: estimated %d bytes, %v", lost.Object, n, err)
		}
		w.must(f.Chunk(t.Context(), testBranch, k))
		if !bytes.Equal(pages(), want) {
			t.Errorf("without %s: the pages differ", lost.Object)
		}
	}
}

func TestOlderImageLayersStayFew(t *testing.T) {
	p, m := policy{imageShare: imageShare}, &Manifest{Layers: []Layer{{Length: 1}}}
	for range 1000 {
		m.Layers = append(m.Layers, Layer{Delta: true, Lo: m.Hi, Hi: m.Hi + 100, Length: 100})
		m.Hi += 100
		m.OlderImages, m.Image = p.retainedImages(m), &Layer{Lo: m.Hi, Hi: m.Hi, Length: 1}
	}
	if n := len(m.OlderImages); n > maxOlderImages || n < maxOlderImages/3 {
		t.Errorf("%d older image layers", n)
	}
}
