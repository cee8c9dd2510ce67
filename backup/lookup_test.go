package backup

import (
	"slices"
	"testing"

	"everpage/chunk"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// A page costs one request for each layer that has versions which it needs, however many layers there are. Opening a
// layer of one table costs two.
func TestRequestsForAPage(t *testing.T) {
	const blocks, uploads, samples = 2000, 8, 40
	w, objects := newChunkWorld(t, randtest.Seed(t), blocks), storetest.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	w.grow(blocks)
	for range uploads {
		w.must(u.upload(t.Context()))
		w.must(w.rewrite(w.sample(blocks / 10)))
	}
	w.must(u.upload(t.Context()))

	at, requests := w.lsn-1, 0 // below any image layer
	for range samples {
		c := &counted{Store: objects}
		src, key := NewSource(c, registry), w.keys[w.rng.IntN(blocks)]
		m, err := src.manifest(t.Context(), shardKey{testBranch, w.s.Shard(key)})
		w.must(err)
		layers := m.path(at, true)
		if len(layers) <= uploads/2 || slices.ContainsFunc(layers, func(l Layer) bool { return l.Length <= wholeLayer }) {
			t.Fatalf("the layers are too few or too small for this test: %v", layers)
		}
		for _, l := range layers {
			before := c.requests
			f, err := src.open(m, l)
			w.must(err)
			w.must(f.Prepare(t.Context(), key))
			if n := c.requests - before; l.Delta && n != 2 {
				t.Errorf("opening a layer of %d bytes took %d requests, want 2", l.Length, n)
			}
		}
		before := c.requests + 1 // the manifest of the metadata is still to be read
		got, err := src.Versions(t.Context(), testBranch, key, at)
		w.must(err)
		requests += c.requests - before
		want, err := w.s.Versions(t.Context(), testBranch, key, at)
		w.must(err)
		if len(got) != 1 || got[0].LSN != want[0].LSN {
			t.Fatalf("%s has %d versions, want only the image at %s", key, len(got), want[0].LSN)
		}
	}
	// One filter in a hundred errs, and a seek may start in the block before the page.
	if requests < samples/2 || requests > samples*3/2 {
		t.Errorf("%d pages took %d requests, want about one each", samples, requests)
	}
}

// Even without image layers, a read downloads no more data blocks with ten times the history below it. Only a page that
// has not changed costs more: two requests for each layer, to open it.
func TestRequestsDoNotGrowWithHistory(t *testing.T) {
	const blocks, short, long = 2 * scanPages, 2, 20
	w, objects := newChunkWorld(t, 1, blocks), storetest.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	w.grow(blocks)
	hot, cold := slices.Delete(slices.Clone(w.keys[scanPages:]), 50, 51), w.keys[scanPages+50]
	var ends []pg.LSN
	for range long + 2 {
		w.must(w.rewrite(hot))
		w.must(u.upload(t.Context()))
		ends = append(ends, w.lsn)
	}
	for _, read := range []struct {
		first           pg.PageKey
		pages, perLayer int
	}{{hot[0], 1, 0}, {cold, 1, 2}, {hot[0], scanPages, 2}} {
		cost := func(layers int) *counted {
			c := &counted{Store: objects}
			_, err := NewSource(c, registry).tryTwice(t.Context(), testBranch, read.first, read.pages, ends[layers], false)
			w.must(err)
			return c
		}
		a, b, opening := cost(short), cost(long), read.perLayer*(long-short)+2
		t.Logf("%v: %d and %d requests, %d and %d bytes", read, a.requests, b.requests, a.bytes, b.bytes)
		if b.requests > a.requests*4/3+opening || b.bytes > a.bytes*4/3+int64(opening)*nearBytes {
			t.Errorf("%v: the cost grows with the history", read)
		}
	}
}

// sample returns n random pages.
func (w *world) sample(n int) (keys []pg.PageKey) {
	for range n {
		keys = append(keys, w.keys[w.rng.IntN(len(w.keys))])
	}
	return keys
}

// rewrite logs images of pages, as PostgreSQL does after a checkpoint. They do not compress.
func (w *world) rewrite(keys []pg.PageKey) error {
	wr, err := w.s.Writer(testBranch)
	if err != nil {
		return err
	}
	defer wr.Close()
	for _, key := range keys {
		w.lsn += pg.BlockSize
		page := make(pg.Page, pg.BlockSize)
		for i := range page {
			page[i] = byte(w.rng.Uint32())
		}
		page.SetLSN(w.lsn)
		if err := wr.Image(key, w.lsn, chunk.Origin{}, page); err != nil {
			return err
		}
	}
	return wr.Commit(progressAt(w.lsn))
}
