package chunk

import (
	"context"
	"fmt"
	"slices"

	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Trimming gives up old versions and keeps the current pages, unlike eviction. It raises Coverage.From, so that older
// reads go to the source, and then collects the shards as if their horizon were there. Metadata is not trimmed.

// Trimming says which history a store gives up.
type Trimming struct {
	Shards []placement.Shard
	From   pg.LSN   // the oldest LSN that is still answered without the source
	Pins   []pg.LSN // older LSNs that are still answered, where they are now
}

// Trim gives up the versions that only reads below an LSN need. It is for the caller to know that the source answers
// those. Shards and chunks that are incomplete stay as they are. Writers and readers go on meanwhile.
func (s *Store) Trim(ctx context.Context, branch uint32, t Trimming, opt CollectOptions) (Collected, error) {
	if err := raiseCoverage(s, branch, t); err != nil {
		return Collected{}, fmt.Errorf("could not trim lineage %d to %s: %w", branch, t.From, err)
	}
	c, err := newCollector(ctx, s, branch, opt)
	if err != nil {
		return Collected{}, err
	}
	err = c.pagesOf(func(shard placement.Shard, _ Coverage) bool { return slices.Contains(t.Shards, shard) })
	return c.total, err
}

func raiseCoverage(s *Store, branch uint32, t Trimming) error {
	if err := s.checkShards(t.Shards); err != nil {
		return err
	}
	b := s.branch(branch)
	s.covering.Lock()
	defer s.covering.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closing:
		return ErrClosed
	case b.current() == nil || b.dropped:
		return ErrNoBranch
	case b.durable == nil || t.From > b.durable.Resume || b.durable.Consistent == 0:
		return fmt.Errorf("%w: earlier WAL would be replayed after a crash", ErrNotYet)
	}
	n := b.cover.Load().clone(s.opt.Shards)
	trim := func(key format.CoverKey, shard placement.Shard, have Coverage) Coverage {
		left := have.trimmed(t)
		if left != have {
			b.coverDirty[key], b.dirty = true, true
			b.shrink(shard)
			b.reached(t.From)
		}
		return left
	}
	for k, have := range n.chunks {
		shard := placement.ShardOf(k, s.opt.Shards)
		if filling := n.shards[shard].Owned && !n.shards[shard].Complete; !filling && slices.Contains(t.Shards, shard) {
			n.chunks[k] = trim(format.CoverKey{One: true, Chunk: k}, shard, have)
		}
	}
	for _, shard := range t.Shards {
		n.shards[shard] = trim(format.CoverKey{Shard: shard}, shard, n.shards[shard])
	}
	b.cover.Store(n)
	return nil
}

// trimmed is what is left of a coverage.
func (c Coverage) trimmed(t Trimming) Coverage {
	if !c.Complete {
		return c
	}
	from := max(c.From, t.From)
	pins := slices.DeleteFunc(slices.Clone(t.Pins), func(at pg.LSN) bool { return at >= from || !c.answers(at) })
	c.From, c.pins = from, pinSetOf(pins)
	return c
}

// ShardBytes is about how much disk space a shard takes with all its versions. What is in memory is not counted.
func (s *Store) ShardBytes(branch uint32, shard placement.Shard) (uint64, error) {
	lo, hi := format.ShardRange(branch, shard)
	return database(s).EstimateDiskUsage(lo[:], hi[:])
}
