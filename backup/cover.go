package backup

import (
	"context"
	"math"
	"slices"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// A node that has given up old history cannot replace a damaged layer of it, but it has all later pages. An image layer
// then covers the damage: reads from its LSN on need nothing older.

// coverDamage gives a shard such an image layer, at the earliest LSN that this node can. It does nothing if the shard has one,
// or the node lacks pages.
func (u *Uploader) coverDamage(ctx context.Context, key shardKey, old Current, d shardDamage) error {
	m := d.manifest
	damaged := func(l Layer) bool { return slices.Contains(d.layers, l) }
	if m == nil || key.shard == placement.Metadata || !slices.ContainsFunc(m.path(m.Hi, true), damaged) {
		return nil
	}
	progress, _ := u.opt.History.Progress(key.branch)
	since, whole := u.opt.History.Since(key.branch, key.shard)
	at := max(since, progress.Horizon)
	for _, l := range d.layers {
		at = max(at, l.Hi)
	}
	if m.Image != nil {
		at = max(at, m.Image.Hi+1)
	}
	if !whole || at > m.Hi {
		return nil
	}
	_, err := u.uploadImage(ctx, old, m, at, math.MaxInt64, m.Images())
	return err
}

// Readable reports whether a recovery could read the pages of a shard at an LSN without a layer that has proven damage.
func (s *Source) Readable(ctx context.Context, branch uint32, shard placement.Shard, at pg.LSN) bool {
	if !s.Damaged(ctx, branch, shard) {
		return true
	}
	ref, err := ParseRef(s.registry.Current(branch, shard).Ref)
	if err != nil || shard == placement.Metadata || s.Damage.Err(ref.extent()) != nil {
		return false
	}
	m, err := s.manifest(ctx, shardKey{branch, shard})
	if err != nil {
		return false
	}
	replayFrom := s.registry.Current(branch, placement.Metadata).LSN // a recovered node reads the layers there
	needed := slices.Concat(m.path(min(at, replayFrom), true), m.path(min(at, m.Hi), true))
	return !slices.ContainsFunc(needed, s.Damage.has)
}

// has reports whether a layer has proven damage.
func (d *DamageRecord) has(l Layer) bool { return d.Err(l) != nil }
