package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// ChangedBlocks implements chunk.ChangeSource. It reads only the layers that overlap the range.
func (s *Source) ChangedBlocks(ctx context.Context, branch uint32, k placement.Chunk, after, at pg.LSN) ([]pg.BlockNumber, error) {
	blocks, err := s.changedBlocks(ctx, branch, k, after, at)
	if _, damaged := errors.AsType[*damagedLayer](err); damaged || errors.Is(err, store.ErrNotExist) { // as in tryTwice
		return s.changedBlocks(ctx, branch, k, after, at)
	}
	return blocks, err
}

func (s *Source) changedBlocks(ctx context.Context, branch uint32, k placement.Chunk, after, at pg.LSN) ([]pg.BlockNumber, error) {
	metadata, err := s.manifest(ctx, shardKey{branch, placement.Metadata})
	if err != nil {
		return nil, err
	}
	m, err := s.manifest(ctx, shardKey{branch, placement.ShardOf(k, metadata.Shards)})
	if err != nil {
		return nil, err
	}
	if len(m.Layers) == 0 || after < m.Lo() || at > m.Hi {
		return nil, fmt.Errorf("the backup of shard %d covers %s to %s, which does not include %s to %s", m.Shard, m.Lo(), m.Hi, after, at)
	}
	lists := make([][]pg.BlockNumber, len(m.Layers))
	var g errgroup.Group
	g.SetLimit(waveLayers)
	for i, l := range m.Layers {
		if l.Empty || l.Hi <= after || l.Lo >= at {
			continue
		}
		g.Go(func() error {
			f, err := s.open(m, l)
			if err == nil {
				lists[i], err = f.ChangedBlocks(ctx, k, after, at)
			}
			if err != nil {
				return s.failed(ctx, l, err)
			}
			return nil
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return slices.Concat(lists...), nil
}
