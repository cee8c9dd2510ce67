package backup

import (
	"bytes"
	"log/slog"
	"path/filepath"
	"testing"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

func TestImageLayerCoversLostHistory(t *testing.T) {
	w, objects, dir := threeUploads(t)
	u, registry := w.uploader(objects, dir)
	u.opt.Damage = OpenDamageRecord(filepath.Join(t.TempDir(), "proofs"), slog.New(slog.DiscardHandler), func() {})
	source := NewSource(objects, registry)
	source.Damage = u.opt.Damage
	pinned := w.lsn
	want := map[pg.PageKey]pg.Page{}
	for _, key := range w.keys {
		want[key] = make(pg.Page, pg.BlockSize)
		w.must(w.s.Page(t.Context(), testBranch, key, pinned, want[key]))
	}
	trimming := chunk.Trimming{Shards: allShards(testShards), From: pinned}
	_, err := w.s.Trim(t.Context(), testBranch, trimming, chunk.CollectOptions{BytesPerSecond: 1 << 40, Worth: 1e-9})
	w.must(err)
	shard := placement.ShardOf(placement.ChunkOf(w.keys[0], 8), testShards)
	before, err := source.manifest(t.Context(), shardKey{testBranch, shard})
	w.must(err)
	spoilObject(t, objects, before.Layers[0].Object, "missing")

	var r Repairs
	w.must(u.repair(t.Context(), nil, &r))
	if len(r.Left) == 0 || source.Readable(t.Context(), testBranch, shard, pinned-1) {
		t.Errorf("the old history counts as repaired: %+v", r)
	}
	u.policy.imageSaves, u.policy.imageShare = 1, 1
	w.uploads(u, 6, 400)
	after, err := source.manifest(t.Context(), shardKey{testBranch, shard})
	w.must(err)
	if len(after.Images()) < 2 || !source.Readable(t.Context(), testBranch, shard, pinned) {
		t.Fatalf("%s is not readable, or no later image layer was uploaded: %+v", pinned, after.Images())
	}
	recovered := w.uploaded(u, objects)
	recovered.SetSource(source)
	got := make(pg.Page, pg.BlockSize)
	for _, key := range w.keys {
		w.must(recovered.Page(t.Context(), testBranch, key, pinned, got))
		if !bytes.Equal(got, want[key]) {
			t.Fatalf("page %s differs", key)
		}
	}
}
