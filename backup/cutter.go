package backup

import "everpage/wal/pg"

// cutter ends the layers of a lineage before their damage. Reach foresees its cuts, and Salvage makes them.
type cutter struct {
	root   *Root
	hasWAL func(l BranchRecord, from, to pg.LSN) bool
}

// replayable reports whether replaying WAL would restore the versions of a delta layer and all later ones.
func (c cutter) replayable(l Layer, metadata *Manifest) bool {
	count := metadata.layersUpTo(l.Lo)
	if !l.Delta || count == 0 {
		return false
	}
	return c.canReplay(c.root.record(metadata.Branch), metadata.Layers[count-1].Hi, metadata.Hi)
}

// replayableFromFork reports whether the WAL can replace all layers of a lineage. One that stays on its parent's timeline
// is a repair, and has pages that are in no WAL.
func (c cutter) replayableFromFork(l BranchRecord) bool {
	if l.Parent == 0 || c.root.record(l.Parent).Timeline == l.Timeline {
		return false
	}
	return c.canReplay(l, l.Fork, c.root.LayersEnd(l.Branch))
}

// canReplay reports whether the WAL can replace a part of a lineage's layers. A recovery then also ignores the layers of
// the lineages that fork within that part. Below a horizon, layers may lack the versions that replay builds on.
func (c cutter) canReplay(l BranchRecord, from, to pg.LSN) bool {
	if l.Expired || l.Deleted || from < c.root.Horizons[l.Branch] {
		return false
	}
	for _, child := range c.root.Lines {
		if child.Parent == l.Branch && child.Fork >= from && !c.replayableFromFork(child) {
			return false
		}
	}
	from = max(from, l.Begin)
	return from >= to || c.hasWAL(l, from, to)
}

// cutAtDamage ends the metadata before its damage, and each shard if the WAL can replace the rest. It returns false if
// no metadata remains, or if the lineage is to be replayed from its fork.
func (c cutter) cutAtDamage(shards []*salvagedShard, metadata *salvagedShard) bool {
	count := metadata.intact
	for _, x := range shards {
		switch {
		case x == metadata, x.damage == nil:
		case c.replayable(x.manifest.Layers[x.intact], metadata.manifest):
			x.cut(x.intact)
		case c.replayableFromFork(c.root.record(metadata.manifest.Branch)):
			return false
		}
		count = min(count, metadata.manifest.layersUpTo(x.LSN))
	}
	if count > 0 && count < len(metadata.manifest.Layers) {
		metadata.cut(count)
	}
	return count > 0
}
