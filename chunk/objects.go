package chunk

import (
	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/redo"
	"everpage/wal/pg"
)

// chunks maps pages to chunks, shards and key prefixes. It never changes for a store or a layer.
type chunks struct {
	segmentBlocks, shards uint32
}

func (c chunks) shard(k pg.PageKey) placement.Shard {
	return placement.ShardOf(placement.ChunkOf(k, c.segmentBlocks), c.shards)
}

func (c chunks) pagePrefix(branch uint32, k pg.PageKey) format.Prefix {
	return format.PagePrefix(branch, c.shard(k), k)
}

func metaPrefix(branch uint32, kind redo.MetaKind, id [2]uint32) format.Prefix {
	return format.MakePrefix(format.ClassMeta, branch, uint32(kind), id[0], id[1], 0, 0)
}

func originOf(v []byte) Origin { return Origin{Rmgr: v[1], Info: v[2]} }
