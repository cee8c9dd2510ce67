package backup

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"everpage/backup/store"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// counted is a store that counts what is read.
type counted struct {
	store.Store
	mu       sync.Mutex
	requests int
	bytes    int64
}

func (c *counted) Get(ctx context.Context, name string, offset, length int64) (io.ReadCloser, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requests++
	c.bytes += length
	return c.Store.Get(ctx, name, offset, length)
}

// TestReadAhead reads an object in blocks: one behind the other, in several streams, a block again once the next one was looked at, it takes few
// requests and each byte about once; at random nothing is read that wasn't asked for. It is always what was written.
func TestReadAhead(t *testing.T) {
	seed := randtest.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 7))
	const offset, size, block, window = 1000, 8 << 20, 20_000, 256 << 10
	object := make([]byte, offset+size+500)
	for i := range object {
		object[i] = byte(rng.Uint32())
	}
	objects := storetest.NewMemory()
	if err := objects.Put(t.Context(), "object", store.Bytes(object)); err != nil {
		t.Fatal(err)
	}
	open := func() (*ranged, *counted) {
		c := &counted{Store: objects}
		return &ranged{store: c, extents: newExtents(), name: "object", offset: offset, size: size, lead: window}, c
	}
	read := func(r *ranged, at, length int64) {
		t.Helper()
		b := make([]byte, length)
		n, err := r.ReadAt(b, at)
		if want := min(length, size-at); int64(n) != want || (err != nil) != (want < length) || !bytes.Equal(b[:n], object[offset+at:offset+at+want]) {
			t.Fatalf("%d bytes at %d: %d were read, right %t, error %v", length, at, n, bytes.Equal(b[:n], object[offset+at:offset+at+int64(n)]), err)
		}
	}
	for streams := int64(1); streams <= 8; streams++ {
		r, c := open()
		each := size / streams / block * block
		for at := int64(0); at < each; at += block {
			for s := range streams {
				read(r, s*each+at, block)
				if at > 0 {
					read(r, s*each+at-block, block)
				}
			}
		}
		read(r, size-block/2, block)
		if most := int(size/window + 5*streams + 1); c.requests > most {
			t.Errorf("%d streams: %d requests, %d would do", streams, c.requests, most)
		}
		if most := int64(size + streams*scanSteps*block); c.bytes > most {
			t.Errorf("%d streams: %d bytes were read of %d", streams, c.bytes, size)
		}
	}
	r, c := open()
	var asked int64
	for range 40 {
		at := rng.Int64N(size/(10*block)) * 10 * block
		read(r, at, block)
		asked += block
	}
	if c.bytes > asked {
		t.Errorf("at random %d bytes were read, %d were asked for", c.bytes, asked)
	}
	r, _ = open()
	for range 2000 {
		at := rng.Int64N(size)
		for range 1 + rng.IntN(4) {
			length := 1 + rng.Int64N(100_000)
			read(r, at, length)
			if at += length; at >= size || rng.IntN(3) == 0 {
				break
			}
		}
	}
}

// Filling yields to a long scan, but not to a short one, one that has ended, or one that repeats itself.
func TestFillingYields(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, block = 2 * maxExtents, 32 << 10
		s := NewSource(storetest.NewMemory(), nil)
		if err := s.store.Put(t.Context(), "object", store.Bytes(make([]byte, size))); err != nil {
			t.Fatal(err)
		}
		s.manifests[shardKey{}] = &Manifest{Layers: []Layer{{Length: size}}}
		r, b := &ranged{store: s.store, extents: s.extents, name: "object", size: size, lead: maxWindow}, make([]byte, block)
		for _, c := range []struct {
			scanned int64
			yields  bool
		}{{1 << 20, false}, {size, true}, {0, false}, {size, false}} {
			for at := int64(0); at < c.scanned; at += block {
				if _, err := r.ReadAt(b, at); err != nil {
					t.Fatal(err)
				}
			}
			s.noteScan(pg.PageKey{}, int(c.scanned/pg.BlockSize))
			began := time.Now()
			if _, err := (yielding{t.Context(), newLayerReader(t.Context(), s.store, Layer{}), s}).Read(b); err != io.EOF {
				t.Fatal(err)
			}
			if waited := time.Since(began); (waited > 0) != c.yields {
				t.Errorf("after a scan of %d bytes, filling has waited for %s", c.scanned, waited)
			}
		}
	})
}
