package backup

import (
	"testing"
	"testing/synctest"
	"time"

	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
)

// A restore reads a chunk with several layers in few round trips, and downloads each byte about once.
func TestWholeChunksAreReadAhead(t *testing.T) {
	const blocks, deltas = 48 * scanPages, 4 // the base layer has two tables
	w, objects := newChunkWorld(t, randtest.Seed(t), blocks), storetest.NewMemory()
	u, registry := w.uploader(objects, t.TempDir())
	for i := range 1 + deltas {
		w.grow(blocks / (1 + i))
		w.must(u.upload(t.Context()))
	}
	synctest.Test(t, func(t *testing.T) {
		c := &counted{Store: objects}
		src := NewSource(&storetest.Faulty{Store: c, Decide: func(_, _ string) storetest.Fault { return storetest.Fault{Delay: time.Second} }}, registry)
		src.ReadWholeChunks(16)
		go src.extents.readAhead(t.Context())
		began := time.Now() // of the fake clock
		for block := 0; block < blocks; block += scanPages {
			if _, err := src.VersionsFrom(t.Context(), testBranch, w.keys[block], scanPages, w.lsn); err != nil {
				t.Fatal(err)
			}
		}
		size := src.manifests[shardKey{testBranch, w.s.Shard(w.keys[0])}].Bytes()
		if trips := time.Since(began) / time.Second; trips > 8 || c.bytes > size*5/4 {
			t.Errorf("layers of %d bytes took %d bytes in %d round trips", size, c.bytes, trips)
		}
	})
}
