package chunk

import (
	"context"
	"fmt"
	"slices"

	"everpage/chunk/format"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file implements trimming, which removes old versions but, unlike eviction, keeps current pages readable locally.
// It raises Coverage.From under Store.covering and Store.mu, so that older reads use the LayerSource. Once that is
// durable, it collects the shards as if their horizon were there. Metadata is not trimmed.

// Trimming selects the history that Trim removes.
type Trimming struct {
	Shards []placement.Shard
	From   pg.LSN   // oldest LSN that remains readable locally
	Pins   []pg.LSN // older LSNs that remain readable locally, if they are now
}

// Trim deletes the page versions that only reads below t.From need. The caller must ensure that the LayerSource serves
// those reads. Incomplete shards and chunks are skipped. Writers and readers may run concurrently. It fails with
// ErrNotYet if t.From is beyond the durable Progress.Resume.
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

// trimmed returns the coverage that remains after t.
func (c Coverage) trimmed(t Trimming) Coverage {
	if !c.Complete {
		return c
	}
	from := max(c.From, t.From)
	pins := slices.DeleteFunc(slices.Clone(t.Pins), func(at pg.LSN) bool { return at >= from || !c.answers(at) })
	c.From, c.pins = from, pinSetOf(pins)
	return c
}

// ShardBytes estimates the disk usage of a shard, excluding memtables. It must not be called during or after Close.
func (s *Store) ShardBytes(branch uint32, shard placement.Shard) (uint64, error) {
	lo, hi := format.ShardRange(branch, shard)
	return database(s).EstimateDiskUsage(lo[:], hi[:])
}
