// Package placement decides which shard a chunk belongs to and which nodes keep a shard. It is pure: no clock, no
// network, no state of its own.
package placement

import (
	"fmt"
	"math/bits"

	"everpage/wal/pg"
)

// Shard is a bucket that chunks hash into, from 0 to the cluster's number of shards.
type Shard uint32

// DefaultShards is the default number of shards of a new cluster.
const DefaultShards = 64

// Metadata is the pseudo-shard for the data of a lineage that every node keeps: sizes, control state, the commit index
// and damage marks. No chunk hashes to it.
const Metadata Shard = 65535

// Chunk names one relation segment, or one SLRU segment, with all its versions.
type Chunk struct {
	pg.RelFork        // an SLRU's as pg.SLRUPage makes it
	Segment    uint32 // block number divided by blocks per segment
}

// ChunkOf returns the chunk that holds a page. segmentBlocks is the cluster's segment size in blocks (131072 except in
// tests).
func ChunkOf(key pg.PageKey, segmentBlocks uint32) Chunk {
	if _, slru := key.SLRU(); slru {
		return Chunk{key.RelFork, key.Block / pg.SLRUPagesPerSegment}
	}
	if segmentBlocks&(segmentBlocks-1) == 0 {
		return Chunk{key.RelFork, key.Block >> bits.TrailingZeros32(segmentBlocks)}
	}
	return Chunk{key.RelFork, key.Block / segmentBlocks}
}

// String returns the chunk's relation fork and segment, or its SLRU and segment.
func (c Chunk) String() string {
	if s, ok := (pg.PageKey{RelFork: c.RelFork}).SLRU(); ok {
		return fmt.Sprintf("%s/%s", s, pg.SLRUSegmentName(c.Segment))
	}
	return fmt.Sprintf("%s.%d", c.RelFork, c.Segment)
}

// ShardOf hashes a chunk into one of shards buckets. A relation's chunk hashes by relation number and segment alone,
// without tablespace, database and fork, so that copying a database or moving it between tablespaces stays within a
// shard; an SLRU's by its kind and segment.
//
// The function is part of the cluster's format: it never changes.
func ShardOf(c Chunk, shards uint32) Shard {
	kind := uint32(0)
	if s, ok := (pg.PageKey{RelFork: c.RelFork}).SLRU(); ok {
		kind = uint32(s)
	}
	x := uint64(c.Rel)<<32 | uint64(c.Segment)
	h := mix(mix(x) + uint64(kind))
	if shards&(shards-1) == 0 { // the same without a division, which every page that WAL names would wait for
		return Shard(h & uint64(shards-1))
	}
	return Shard(h % uint64(shards))
}

// Finder maps pages to shards. It caches recent chunks, because WAL refers to the same few repeatedly. It is not safe
// for concurrent use.
type Finder struct {
	segmentBlocks, shards uint32
	recent                [16]struct {
		chunk uint64 // relation number and segment
		shard Shard
	}
}

// NewFinder creates a Finder. segmentBlocks is the cluster's segment size in blocks.
func NewFinder(segmentBlocks, shards uint32) *Finder {
	f := &Finder{segmentBlocks: segmentBlocks, shards: shards}
	f.recent[0].shard = ShardOf(Chunk{Spc: 1}, shards) // an unused entry says relation 0, segment 0
	return f
}

// Shard returns the shard of a page's chunk, as computed by ShardOf.
func (f *Finder) Shard(key pg.PageKey) Shard {
	c := ChunkOf(key, f.segmentBlocks)
	if key.Spc == 0 {
		return ShardOf(c, f.shards)
	}
	chunk := uint64(c.Rel)<<32 | uint64(c.Segment)
	r := &f.recent[(c.Rel^c.Segment)%uint32(len(f.recent))]
	if r.chunk != chunk {
		r.chunk, r.shard = chunk, ShardOf(c, f.shards)
	}
	return r.shard
}

// mix is the finalizer of splitmix64: every input bit moves half the output bits.
func mix(x uint64) uint64 {
	x += 0x9E3779B97F4A7C15
	x = (x ^ x>>30) * 0xBF58476D1CE4E5B9
	x = (x ^ x>>27) * 0x94D049BB133111EB
	return x ^ x>>31
}
