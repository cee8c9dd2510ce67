package placement

import (
	"fmt"
	"slices"

	"everpage/wal/pg"
)

// Map lists the nodes that serve each shard to clients. A newer map has a higher epoch.
type Map struct {
	Epoch         uint64
	SegmentBlocks uint32
	Nodes         []Node
	Replicas      [][]int         // by shard: indexes into Nodes, in order of preference
	Chunks        []ChunkReplicas // by chunk: those that have replicas of their own
	Others        []string        // addresses of the members that do not host the source, but can supply a newer map
}

// Node is one member of the cluster as clients reach it.
type Node struct {
	Name    string
	Address string // host:port of its page service
	Zone    string
}

// ChunkReplicas are the nodes that keep a chunk instead of its shard's.
type ChunkReplicas struct {
	Chunk    Chunk
	Replicas []int // indexes into the map's nodes, in order of preference
}

// Shard returns the shard of a page.
func (m *Map) Shard(key pg.PageKey) Shard {
	return ShardOf(ChunkOf(key, m.SegmentBlocks), uint32(len(m.Replicas)))
}

// ReplicasOf returns the nodes that keep a page, as indexes into Nodes, in order of preference. The caller must not
// modify the result.
func (m *Map) ReplicasOf(key pg.PageKey) []int {
	c := ChunkOf(key, m.SegmentBlocks)
	if len(m.Chunks) > 0 {
		if i, ok := slices.BinarySearchFunc(m.Chunks, c, func(o ChunkReplicas, c Chunk) int { return o.Chunk.Compare(c) }); ok {
			return m.Chunks[i].Replicas
		}
	}
	return m.Replicas[ShardOf(c, uint32(len(m.Replicas)))]
}

// Owners returns the nodes that keep a page, in order of preference.
func (m *Map) Owners(key pg.PageKey) []Node {
	replicas := m.ReplicasOf(key)
	owners := make([]Node, len(replicas))
	for i, n := range replicas {
		owners[i] = m.Nodes[n]
	}
	return owners
}

// Valid validates a map received from another process.
func (m *Map) Valid() error {
	if m.SegmentBlocks == 0 || len(m.Replicas) == 0 {
		return fmt.Errorf("shard map of epoch %d has no shards or no segment size", m.Epoch)
	}
	for shard, replicas := range m.Replicas {
		for _, n := range replicas {
			if n < 0 || n >= len(m.Nodes) {
				return fmt.Errorf("shard map of epoch %d: shard %d refers to node %d of %d", m.Epoch, shard, n, len(m.Nodes))
			}
		}
	}
	for i, o := range m.Chunks {
		if i > 0 && m.Chunks[i-1].Chunk.Compare(o.Chunk) >= 0 {
			return fmt.Errorf("shard map of epoch %d: chunk %s is out of order", m.Epoch, o.Chunk)
		}
		for _, n := range o.Replicas {
			if n < 0 || n >= len(m.Nodes) {
				return fmt.Errorf("shard map of epoch %d: chunk %s refers to node %d of %d", m.Epoch, o.Chunk, n, len(m.Nodes))
			}
		}
	}
	return nil
}
