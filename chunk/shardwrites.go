package chunk

// This file counts the writes of each shard. Every node decodes all WAL, so it counts those of shards that it does not
// own as well, and the counts do not change when a shard moves.

// imageWrites is about how many deltas cost a node as much as one page image.
const imageWrites = 8

// ShardWrites returns for each shard the number of page versions in the WAL that was ingested since Open. An image counts
// several times.
func (s *Store) ShardWrites() []uint64 {
	counts := make([]uint64, len(s.shardWrites))
	for i := range counts {
		counts[i] = s.shardWrites[i].Load()
	}
	return counts
}

func (c *recentChunk) countWrite(kind VersionKind) {
	if kind == KindImage {
		c.writes += imageWrites
	} else {
		c.writes++
	}
}

// publishWrites moves a chunk's count to its shard. A base backup is no lasting load, and branches are not sharded.
func (w *Writer) publishWrites(c *recentChunk) {
	if c.writes == 0 {
		return
	}
	if p := w.b.current(); p != nil && p.Consistent != 0 && !p.Unsharded {
		w.s.shardWrites[c.shard].Add(c.writes)
	}
	c.writes = 0
}
