package backup

import (
	"bytes"
	"errors"
	"log/slog"
	"testing"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// New base layers keep a pin for as long as the page store does. Evicted chunks are read there, and come back with it.
func TestPinsInTheStore(t *testing.T) {
	ctx, w, objects := t.Context(), newWorld(t, randtest.Seed(t)), storetest.NewMemory()
	u, r := w.uploader(objects, t.TempDir())
	src := NewSource(objects, r)
	w.grow(120)
	early := w.uploaded(u, objects) // it has no versions of its own
	w.grow(200)
	pin := w.lsn
	read := func(s *chunk.Store) []byte {
		t.Helper()
		all := make([]byte, len(w.keys)*pg.BlockSize)
		for i := 0; i < len(w.keys); i += worldBlocks { // a scan leaves nothing in the cache
			w.must(s.Pages(ctx, testBranch, w.keys[i].RelFork, 0, pin, all[i*pg.BlockSize:(i+worldBlocks)*pg.BlockSize]))
		}
		return all
	}
	want := read(w.s)
	same := func(when string, s *chunk.Store) {
		t.Helper()
		if !bytes.Equal(read(s), want) {
			t.Fatalf("%s the pages at the pin differ", when)
		}
	}
	rebase := func(pins ...pg.LSN) {
		t.Helper()
		w.grow(200)
		w.expire(w.lsn, pins...)
		w.collectPages()
		w.must(u.upload(ctx))
	}
	f := &ShardRestorer{Source: src, Store: objects, Target: w.s, Log: slog.New(slog.DiscardHandler)}
	for range 2 {
		rebase(pin)
		if _, err := src.Versions(ctx, testBranch, w.keys[0], pin+1); err == nil {
			t.Fatal("the store answers beside the pin")
		}
		var list []chunk.Eviction
		for _, k := range w.keys {
			if k.Block%8 == 0 {
				list = append(list, chunk.Eviction{Chunk: placement.ChunkOf(k, 8), UpTo: w.lsn})
			}
		}
		w.must(w.s.Evict(ctx, testBranch, list...))
		w.s.SetSource(src)
		same("after eviction", w.s)
		for _, e := range list {
			w.must(f.Chunk(ctx, testBranch, e.Chunk))
		}
		w.s.SetSource(nil)
		same("after the chunks came back", w.s)
	}

	// Another replica evicted all before the pin. The store no longer answers there, so the replica asks at the pin.
	wr, err := early.Writer(testBranch)
	w.must(err)
	p, _ := w.s.Progress(testBranch)
	w.must(wr.Commit(p))
	wr.Close()
	w.must(errors.Join(early.Flush(), early.SetHorizon(testBranch, p.Horizon, p.Pins)))
	early.SetSource(src)
	same("on a replica that evicted early", early)
	f.Target = early
	for _, key := range f.missing() {
		w.must(f.fill(ctx, key))
	}
	early.SetSource(nil)
	same("after whole shards came", early)

	rebase()
	if _, err := src.Versions(ctx, testBranch, w.keys[0], pin); err == nil {
		t.Error("the store answers at a pin that has ended")
	}
}
