package main

import (
	"slices"
	"testing"

	pb "everpage/pageapi/pagepb/everpage/v1"
	"everpage/pageapi/pgcatalog"
	"everpage/wal/pg"
)

func TestShardSumsItsChunksByRelation(t *testing.T) {
	chunk := func(name string, rel, shard, blocks uint32) *pb.ChunkInfo {
		return &pb.ChunkInfo{Chunk: &pb.ChunkName{Rel: &pb.RelFork{Rel: rel}}, Name: name, Shard: shard, Blocks: blocks}
	}
	apart := chunk("1.3", 1, 7, 50)
	apart.Apart = true
	chunks := []*pb.ChunkInfo{chunk("2", 2, 7, 3), chunk("1", 1, 7, 2), chunk("1_vm", 1, 7, 2), chunk("3", 3, 7, 0), apart}
	orders := pgcatalog.Named{RelName: pgcatalog.RelName{Database: "shop", Schema: "public", Relation: "orders"}}

	v := shardView{Shard: 7}
	v.addChunks(chunks, map[pg.RelFileLocator]pgcatalog.Named{{Rel: 1}: orders})
	want := []shardRelationView{{"shop.public.orders", 4 * pg.BlockSize}, {"2", 3 * pg.BlockSize}}
	if !slices.Equal(v.Relations, want) || v.Bytes != 7*pg.BlockSize {
		t.Errorf("got %v of %d bytes, want %v", v.Relations, v.Bytes, want)
	}
}
