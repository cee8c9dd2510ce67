package inventory

import (
	"maps"
	"testing"
	"time"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

func TestUsageOfReads(t *testing.T) {
	u := newUsage(8, 131072)
	hot := pg.PageKey{Spc: 1663, DB: 5, Rel: 9}
	for range 64 * sampled {
		u.Read(hot)
	}
	u.look(u.at.Add(10*time.Minute), make([]uint64, 8))
	rate := placement.Load{Work: uint64(64 * sampled / 600)}
	c := placement.ChunkOf(hot, 131072)
	shard := placement.ShardOf(c, 8)
	want := map[placement.Place]placement.Load{{Shard: shard}: rate, {Shard: shard, Chunk: c}: rate}
	if got := u.Report(); !maps.Equal(got, want) {
		t.Fatalf("report %v, want %v", got, want)
	}
	u.look(u.at.Add(time.Hour), make([]uint64, 8))
	if got := u.Report(); len(got) != 0 {
		t.Fatalf("nothing was read for an hour: %v", got)
	}
}
