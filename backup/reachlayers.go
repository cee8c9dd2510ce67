package backup

import (
	"cmp"
	"slices"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file says which layers of a root a recovery can use. A corrupt object counts like a missing one.

// Need is a part of an object that a root refers to. A manifest is described as a layer.
type Need struct {
	Layer
	Branch   uint32
	Optional bool  // it is an image layer, which only speeds reads up
	Damage   error // nil unless it is known to be missing or corrupt
}

// damage returns the error of a missing or corrupt layer.
func (c *Contents) damage(l Layer) error {
	info, listed := c.Objects[l.Object]
	switch {
	case c.Objects == nil:
		return nil
	case !listed:
		return &store.Error{Op: "get", Name: l.Object, Kind: store.ErrNotExist}
	case info.Size < l.Offset+l.Length, slices.Contains(c.Damaged, l.Object):
		return &store.Error{Op: "get", Name: l.Object, Kind: store.ErrCorrupt}
	}
	return nil
}

// intactLayers counts the layers before the first damaged one, and returns its error.
func (c *Contents) intactLayers(layers []Layer) (int, error) {
	for i, l := range layers {
		if err := c.damage(l); err != nil {
			return i, err
		}
	}
	return len(layers), nil
}

// manifestNeed describes the manifest with a reference.
func (c *Contents) manifestNeed(branch uint32, text string) Need {
	ref, err := ParseRef(text)
	if err != nil {
		return Need{Branch: branch, Damage: &store.Error{Op: "get", Name: text, Kind: store.ErrCorrupt, Err: err}}
	}
	need := Need{Layer: ref.extent(), Branch: branch, Damage: c.damage(ref.extent())}
	if need.Damage == nil && c.Manifests[text] == nil {
		need.Damage = &store.Error{Op: "get", Name: ref.Object, Kind: store.ErrCorrupt}
	}
	return need
}

// needs lists the manifests and layers of a root.
func (c *Contents) needs(root *Root) (needs []Need) {
	if c.Objects == nil {
		return nil
	}
	add := func(branch uint32, layers []Layer, optional bool) {
		for _, l := range layers {
			needs = append(needs, Need{Layer: l, Branch: branch, Optional: optional, Damage: c.damage(l)})
		}
	}
	for _, b := range root.Branches {
		for _, have := range b.Manifests {
			needs = append(needs, c.manifestNeed(b.Branch, have.Ref))
			if m := c.Manifests[have.Ref]; m != nil {
				add(b.Branch, m.Layers, false)
				add(b.Branch, m.Images(), true)
			}
		}
	}
	for _, n := range root.Named {
		add(n.Branch, n.Layers, false)
	}
	return needs
}

// usableLayers is what a recovery makes of the layers of a lineage.
type usableLayers struct {
	end    pg.LSN // where replay starts; 0 if no layers remain
	damage error
	// A hole is damage that the WAL cannot replace. Pages may be unreadable after its LSN.
	hasHole bool
	hole    pg.LSN
}

func (u *usableLayers) addHole(after pg.LSN, damage error) {
	if !u.hasHole || after < u.hole {
		u.hasHole = true
		u.hole = after
		u.damage = damage
	}
}

func (s *survey) usableLayers(root *Root, l BranchRecord) usableLayers {
	u := usableLayers{end: root.LayersEnd(l.Branch)}
	if s.Objects == nil || u.end == 0 {
		return u
	}
	cuts := cutter{root, s.hasWAL}
	var shards []*salvagedShard
	var metadata *salvagedShard
	for _, have := range root.wholeManifests(l.Branch) {
		if damage := s.manifestNeed(l.Branch, have.Ref).Damage; damage != nil {
			if cuts.replayableFromFork(l) {
				return usableLayers{damage: damage}
			}
			u.addHole(l.Fork, damage)
			return u
		}
		x := &salvagedShard{ManifestRoot: have, manifest: s.Manifests[have.Ref]}
		x.intact, x.damage = s.intactLayers(x.manifest.Layers)
		u.damage = cmp.Or(u.damage, x.damage)
		shards = append(shards, x)
		if have.Shard == placement.Metadata {
			metadata = x
		}
	}
	if u.damage == nil {
		return u
	}
	if !cuts.cutAtDamage(shards, metadata) {
		return usableLayers{damage: u.damage}
	}
	u.end = metadata.LSN
	for _, x := range shards {
		for _, layer := range x.manifest.Layers {
			switch damage := s.damage(layer); {
			case damage == nil:
			case !layer.Delta:
				u.addHole(l.Fork, damage)
			case !layer.Empty:
				u.addHole(layer.Lo, damage)
			}
		}
	}
	return u
}
