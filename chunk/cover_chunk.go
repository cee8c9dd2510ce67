package chunk

import (
	"fmt"

	"everpage/chunk/format"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file handles chunks that are owned individually, without their shard. The invariants and locks are those of
// cover.go. Disowning a shard also disowns its chunks.

// ownsOther returns an owned chunk of the shard that has its own coverage entry, if there is one.
func (c *cover) ownsOther(s placement.Shard, shards uint32) (placement.Chunk, bool) {
	for k, have := range c.chunks {
		if have.Owned && placement.ShardOf(k, shards) == s {
			return k, true
		}
	}
	return placement.Chunk{}, false
}

// OwnChunk is like Own for one chunk. It changes nothing if the chunk or its shard is already owned.
func (s *Store) OwnChunk(branch uint32, chunk placement.Chunk) (from pg.LSN, err error) {
	return s.own(branch, format.CoverKey{One: true, Chunk: chunk})
}

// DropChunk disowns an individually owned chunk and deletes its pages. It fails if the chunk's shard is owned, and with
// ErrBusy during another drop or eviction in the shard.
func (s *Store) DropChunk(branch uint32, chunk placement.Chunk) error {
	shard := placement.ShardOf(chunk, s.opt.Shards)
	b := s.branch(branch)
	id := shardOf{branch, shard}
	begin := func() error {
		s.covering.Lock()
		defer s.covering.Unlock()
		s.mu.Lock()
		defer s.mu.Unlock()
		switch {
		case s.closing:
			return ErrClosed
		case b.current() == nil || b.dropped:
			return ErrNoBranch
		case s.dropping[id]:
			return ErrBusy
		case b.cover.Load().shard(shard).Owned:
			return fmt.Errorf("this node owns shard %d, which contains it", shard)
		}
		s.dropping[id] = true
		n := b.cover.Load().clone(s.opt.Shards)
		delete(n.chunks, chunk)
		b.coverDirty[format.CoverKey{One: true, Chunk: chunk}] = true
		b.shrink(shard)
		b.cover.Store(n)
		b.dirty = true
		return nil
	}
	err := begin()
	if err != nil {
		return fmt.Errorf("could not drop chunk %s of lineage %d: %w", chunk, branch, err)
	}
	defer func() {
		s.mu.Lock()
		delete(s.dropping, id)
		s.mu.Unlock()
	}()
	// Persist the loss of ownership before deleting data.
	if err := s.flush(true); err != nil {
		return err
	}
	if err := s.excise(s.chunkRange(branch, chunk)); err != nil {
		return fmt.Errorf("could not drop chunk %s of lineage %d: %w", chunk, branch, err)
	}
	return nil
}

// OwnedChunks returns the chunks that are owned without their shards, in no particular order.
func (s *Store) OwnedChunks(branch uint32) []placement.Chunk {
	var out []placement.Chunk
	if b, ok := s.branches.Load(branch); ok {
		c := b.(*branchState).cover.Load()
		for k, have := range c.chunks {
			if have.Owned && !c.shard(placement.ShardOf(k, s.opt.Shards)).Owned {
				out = append(out, k)
			}
		}
	}
	return out
}
