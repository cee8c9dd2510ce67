package backup

import (
	"maps"
	"slices"

	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file lets earlier roots lend layers in place of damaged ones.
//
// That mends a torn copy: one that a tool such as rsync has made while the cluster wrote. The tool lists each directory
// at another time, so the copy's newest root may name objects that it has missed. It does have the root that was the
// newest when it began, with all that this needs (see superseded.go).
//
// Nothing tells a torn copy from a store that has lost its newest objects, so the newest root is never set aside. Its
// lineages, branches, kept points and settings apply, and a reach that falls short of it has a Limit.

// borrowLayers returns the root from which to recover, and the lender of each lineage or branch that has one.
func (s *survey) borrowLayers() (*Root, map[uint32]*Root) {
	root := s.newest.cloneLayers()
	lenders := map[uint32]*Root{}
	for _, family := range s.newest.families() {
		i := s.firstIntact(family)
		if i <= 0 || s.Roots[i].LayersEnd(family[0]) == 0 {
			continue
		}
		mended := root.cloneLayers()
		for _, branch := range family {
			s.borrow(mended, s.Roots[i], branch)
		}
		if s.costsCommits(mended, family, s.Roots[:i]) {
			continue
		}
		root = mended
		for _, branch := range family {
			lenders[branch] = s.Roots[i]
		}
	}
	return root, lenders
}

// cloneLayers returns a copy of a root that borrow may change.
func (r *Root) cloneLayers() *Root {
	next := *r
	next.Branches = slices.Clone(r.Branches)
	next.Lines = slices.Clone(r.Lines)
	next.Named = slices.Clone(r.Named)
	next.Horizons = map[uint32]pg.LSN{}
	maps.Copy(next.Horizons, r.Horizons)
	return &next
}

// families groups what must take its layers from one root, parents first. A named branch stands alone. The lineages of
// a history go together, because a parent's layers leave out what its children have replaced.
func (r *Root) families() (families [][]uint32) {
	for _, l := range r.Lines {
		i := slices.IndexFunc(families, func(family []uint32) bool { return slices.Contains(family, l.Parent) })
		if i < 0 {
			families = append(families, []uint32{l.Branch})
		} else {
			families[i] = append(families[i], l.Branch)
		}
	}
	for _, n := range r.Named {
		families = append(families, []uint32{n.Branch})
	}
	return families
}

// firstIntact returns the index of the newest root in which a family has no damage, or -1.
func (c *Contents) firstIntact(family []uint32) int {
	return slices.IndexFunc(c.Roots, func(root *Root) bool { return c.isIntact(root, family) })
}

func (c *Contents) isIntact(root *Root, family []uint32) bool {
	var part Root
	for _, branch := range family {
		part.Branches = append(part.Branches, BranchRoot{Branch: branch, Manifests: root.wholeManifests(branch)})
		part.Named = append(part.Named, NamedRoot{Branch: branch, Layers: root.namedLayers(branch)})
	}
	return damageOf(c.needs(&part), family...) == nil
}

// borrow takes the layers of a lineage or a branch from an earlier root, with their horizon and expiry.
func (s *survey) borrow(root, earlier *Root, branch uint32) {
	root.Horizons[branch] = earlier.Horizons[branch]
	for i, b := range root.Branches {
		if b.Branch == branch {
			root.Branches[i].Manifests = earlier.wholeManifests(branch)
		}
	}
	for i, l := range root.Lines {
		if l.Branch == branch {
			root.Lines[i].Expired = earlier.record(branch).Expired
		}
	}
	for i, n := range root.Named {
		if n.Branch != branch {
			continue
		}
		layers := slices.Clone(earlier.namedLayers(branch))
		if earlier.LayersEnd(branch) < root.LayersEnd(branch) { // the damaged layer stays last, so that the loss shows
			intact, _ := s.intactLayers(n.Layers)
			layers = append(layers, n.Layers[intact])
		}
		root.Named[i].Layers = layers
	}
}

// costsCommits reports whether a family ends earlier in a mended root than Salvage would get with the damaged ones.
func (s *survey) costsCommits(mended *Root, family []uint32, damaged []*Root) bool {
	if own := s.newest.namedLayers(family[0]); own != nil {
		lent := mended.namedLayers(family[0])
		ownIntact, _ := s.intactLayers(own)
		lentIntact, _ := s.intactLayers(lent)
		return lent[lentIntact-1].Hi <= own[ownIntact].Lo
	}
	reach := s.reachFrom(mended)
	for branch, end := range s.salvagedEnds(family, damaged) {
		if reach.Lineages[branch].End < end {
			return true
		}
	}
	return false
}

// salvagedEnds says how far Salvage gets without WAL, if perhaps with unreadable pages. That is the end of the newest
// root unless layers are missing, since it rebuilds manifests. Otherwise it is the end of the surviving metadata.
func (s *survey) salvagedEnds(family []uint32, damaged []*Root) map[uint32]pg.LSN {
	ends := map[uint32]pg.LSN{}
	lacksLayers := false
	isMissing := func(l Layer) bool {
		_, listed := s.Objects[l.Object]
		return !listed
	}
	for _, root := range damaged {
		for _, branch := range family {
			for _, have := range root.wholeManifests(branch) {
				switch m := s.Manifests[have.Ref]; {
				case m == nil:
				case slices.ContainsFunc(m.Layers, isMissing):
					lacksLayers = true
				case have.Shard == placement.Metadata:
					ends[branch] = max(ends[branch], m.Hi)
				}
			}
		}
	}
	if !lacksLayers {
		for _, branch := range family {
			ends[branch] = s.newest.LayersEnd(branch)
		}
	}
	return ends
}
