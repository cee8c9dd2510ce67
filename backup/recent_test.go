package backup

import (
	"log/slog"
	"math/rand/v2"
	"testing"

	"everpage/chunk"
	"everpage/cluster/placement"
	"everpage/deploy/test/randtest"
	"everpage/deploy/test/storetest"
	"everpage/wal/pg"
)

// A store that keeps only recent history reads and is backed up as one that keeps all. Shards and chunks that it loses
// come back without their old history.
func TestTrimmedStoreIsBackedUp(t *testing.T) {
	seed := randtest.Seed(t)
	ctx, rng := t.Context(), rand.New(rand.NewPCG(seed, 7))
	all, some := newWorld(t, seed), newWorld(t, seed)
	objects := storetest.NewMemory()
	u, r := some.uploader(objects, t.TempDir())
	u.policy.maxLayers, u.policy.imageSaves, u.policy.imageShare = minMerged+2, 1, 1
	src := NewSource(objects, r)
	some.s.SetSource(src)
	var start pg.LSN
	verifier := &Verifier{Source: src, Store: objects}
	f := &ShardRestorer{Source: src, Store: objects, Target: some.s, Log: slog.New(slog.DiscardHandler), Start: func(uint32, bool) pg.LSN { return start }}
	fromImages := 0
	for round := range uint64(14) {
		for _, w := range []*world{all, some} {
			w.rng = rand.New(rand.NewPCG(seed, round))
			w.grow(60)
		}
		some.must(u.upload(ctx))
		start = some.lsns[max(len(some.lsns)-1-rng.IntN(3), 0)]
		for _, shard := range allShards(testShards) {
			_, err := verifier.Verify(ctx, testBranch, shard, Needs{After: some.s.Coverage(testBranch, shard).From, To: start, Horizon: some.s.Oldest(testBranch)})
			some.must(err)
		}
		_, err := some.s.Trim(ctx, testBranch, chunk.Trimming{Shards: allShards(testShards), From: start}, chunk.CollectOptions{BytesPerSecond: 1 << 40, Worth: 1e-9})
		some.must(err)

		lost := placement.ChunkOf(all.keys[rng.IntN(len(all.keys))], 8)
		key := shardKey{testBranch, placement.ShardOf(lost, testShards)}
		if round%2 == 0 {
			some.must(some.s.Evict(ctx, testBranch, chunk.Eviction{Chunk: lost, UpTo: some.lsn}))
			some.must(f.Chunk(ctx, testBranch, lost))
		} else {
			some.must(some.s.EvictShards(ctx, testBranch, key.shard, []pg.LSN{some.lsn}))
			some.must(f.fill(ctx, key))
		}
		m, err := src.manifest(ctx, key)
		some.must(err)
		want := start
		if m.Image != nil {
			want, fromImages = max(start, m.Image.Hi), fromImages+1
		}
		if round%2 == 0 { // a chunk has no more history than its shard
			want = max(want, some.s.Coverage(testBranch, key.shard).From)
		}
		if have := some.s.ChunkCoverage(testBranch, lost); !have.Complete || have.From != want {
			t.Fatalf("round %d: chunk %s came back as %+v, want it from %s", round, lost, have, want)
		}
		all.compare(some.s, all.lsn)
		all.compareChanges(some.s, src, all.lsn)
		_, err = some.s.Check(ctx, func(v chunk.Violation) { t.Errorf("round %d: %+v", round, v) })
		some.must(err)
	}
	if fromImages == 0 {
		t.Error("nothing was filled from an image layer")
	}
	if hi := all.recover(objects); hi != all.lsn {
		t.Fatalf("recovered up to %s, not to %s", hi, all.lsn)
	}
}
