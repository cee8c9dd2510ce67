package backup

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"everpage/backup/store"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// Long scans of layers give the pages of the store that they came from, at each LSN. Layers without versions are not read.
func TestLongScans(t *testing.T) {
	const blocks = 4 * scanPages
	w, objects := newChunkWorld(t, randtest.Seed(t), blocks), storetest.NewMemory()
	fork := w.keys[0].RelFork
	u, registry := w.uploader(objects, t.TempDir())
	w.grow(blocks)
	for range 5 {
		w.must(u.upload(t.Context()))
		w.grow(blocks)
		w.grow(blocks)
	}
	s, src := w.uploaded(u, objects), NewSource(objects, registry)
	s.SetSource(src)
	ctx, cancel := context.WithCancel(t.Context())
	var reading sync.WaitGroup
	reading.Go(func() { src.extents.readAhead(ctx) })
	defer reading.Wait()
	defer cancel()
	want, got := make([]byte, blocks*pg.BlockSize), make([]byte, blocks*pg.BlockSize)
	for _, at := range w.lsns {
		if err := errors.Join(w.s.Pages(ctx, testBranch, fork, 0, at, want), s.Pages(ctx, testBranch, fork, 0, at, got)); err != nil || !bytes.Equal(got, want) {
			t.Fatalf("other pages at %s: %v", at, err)
		}
	}
	if src.scanned != blocks*len(w.lsns) {
		t.Errorf("scans asked for %d pages, want %d", src.scanned, blocks*len(w.lsns))
	}
	key, opened := w.keys[0], len(src.layers)
	for s.Shard(key) == s.Shard(w.keys[0]) {
		key.Rel++
	}
	if _, err := src.Versions(ctx, testBranch, key, w.lsn); err != nil || len(src.layers) != opened+1 {
		t.Errorf("%d layers of a shard without changes were opened, want its base only: %v", len(src.layers)-opened, err)
	}
}

// From its third window on, a scan finds each window downloaded.
func TestScansDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, block = 8 * minWindow, minWindow / 8
		r := &ranged{store: storetest.NewMemory(), extents: newExtents(), name: "object", size: size, lead: minWindow}
		if err := r.store.Put(t.Context(), r.name, store.Bytes(make([]byte, size))); err != nil {
			t.Fatal(err)
		}
		go r.extents.readAhead(t.Context()) // synctest waits for it
		for at := int64(0); at < size; at += block {
			synctest.Wait()
			if at >= 2*minWindow && at%minWindow == 0 && !r.extents.has(r.key(at, minWindow)) {
				t.Errorf("the window at %d was not read ahead", at)
			}
			if _, err := r.ReadAt(make([]byte, block), at); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// However many scans read however many layers side by side, each byte comes about once.
func TestScansShareTheExtents(t *testing.T) {
	const layers, size, block = 12, 4 << 20, 32 << 10
	objects := storetest.NewMemory()
	if err := objects.Put(t.Context(), "object", store.Bytes(make([]byte, 2*size))); err != nil {
		t.Fatal(err)
	}
	m := &Manifest{Layers: slices.Repeat([]Layer{{Length: size}}, layers)}
	for _, scans := range []int{1, 2, 3, 6} {
		synctest.Test(t, func(t *testing.T) {
			c := &counted{Store: objects}
			s, b := NewSource(c, nil), make([]byte, block)
			go s.extents.readAhead(t.Context())
			all := make([]*ranged, scans*layers)
			for i := range all {
				all[i] = &ranged{store: c, extents: s.extents, name: "object", offset: int64(i), size: size, lead: leadOf(m, m.Layers[0])}
			}
			for n := range size / block {
				for i, r := range all {
					s.noteScan(pg.PageKey{Block: pg.BlockNumber(i/layers*pg.SegmentBlocks + n*scanPages)}, scanPages)
					if _, err := r.ReadAt(b, int64(n*block)); err != nil {
						t.Fatal(err)
					}
					synctest.Wait()
				}
			}
			if want := int64(len(all) * size); c.bytes > want+want/10 {
				t.Errorf("%d scans downloaded %d bytes of %d", scans, c.bytes, want)
			}
		})
	}
}
