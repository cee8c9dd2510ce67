package backup

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"everpage/backup/archive"
	"everpage/backup/store"
	"everpage/wal"
	"everpage/wal/pg"
)

// This file says what a store can recover. It makes no request; reachload.go collects its input. The rules for damaged
// layers are in reachlayers.go, those for WAL in reachwal.go, and those for earlier roots in reachearlier.go.

// Contents is what is known of one source in a store.
type Contents struct {
	// Roots has the newest first, which applies. Earlier ones only lend layers in place of damaged ones.
	Roots []*Root
	// Objects lists the layers, the manifests and the WAL. If it is nil, all layers and manifests count as intact.
	Objects map[string]store.Info
	// Manifests has those of the roots, by reference. One that is listed, but absent here, is corrupt.
	Manifests map[string]*Manifest
	// Damaged names the objects that are proven to be missing or corrupt.
	Damaged []string

	// Archived, if set, replaces the listing of WAL. It returns the end of a lineage's gapless WAL from the segment of
	// an LSN on, or 0.
	Archived func(l BranchRecord, from pg.LSN) pg.LSN
	// LayersLimit may have an LSN for a lineage or a branch, beyond which its layers do not count.
	LayersLimit map[uint32]pg.LSN
}

// Reach is what a recovery gets at least, with every page readable. It may get further, because it rebuilds lost
// manifests, and because not every page of a damaged layer is needed.
type Reach struct {
	Root     *Root // from which to recover: the newest, with the layers that earlier ones lend
	Main     uint32
	Lineages map[uint32]LineageReach // including branches, and what cannot be recovered
	Needs    []Need                  // of the newest root
	Replays  []Replay
}

// LineageReach is the recoverable range of a lineage or a branch.
type LineageReach struct {
	Oldest pg.LSN // kept points may lie below it
	Layers pg.LSN // the end of its usable layers; 0 if it is replayed from its fork
	End    pg.LSN // after the replay, and possibly within a record; 0 if nothing can be recovered
	// Limit says why End is less than the root or the archive promise. It is ErrIncomplete, ErrParentBehind, a *WALGap
	// or the *store.Error of a damaged object.
	Limit error
	// Damage is the error of a manifest or a layer, even if the WAL or an earlier root makes up for it.
	Damage error
	Lender *Root // the earlier root whose layers it uses, if any
}

// The limits of a reach that are not damage of the lineage itself.
var (
	ErrIncomplete   = errors.New("its first upload is not complete")
	ErrParentBehind = errors.New("the backup of its parent ends before the fork")
)

// ReachesFork reports whether a parent that is recovered up to end has the state at which a child forks.
func ReachesFork(end, fork pg.LSN) bool { return wal.Reaches(end, fork) }

// Reach says what can be recovered. It fails only if a root is malformed.
func (c *Contents) Reach() (*Reach, error) {
	if len(c.Roots) == 0 {
		return &Reach{}, nil
	}
	s, err := newSurvey(c)
	if err != nil {
		return nil, err
	}
	root, lenders := s.borrowLayers()
	reach := s.reachFrom(root)
	reach.Needs = s.needs(s.newest)
	for branch, r := range reach.Lineages {
		r.Damage = damageOf(reach.Needs, branch)
		r.Lender = lenders[branch]
		if r.End < s.newest.LayersEnd(branch) {
			r.Limit = cmp.Or(r.Limit, r.Damage)
		}
		reach.Lineages[branch] = r
	}
	return reach, nil
}

// survey is Contents with their parsed parts.
type survey struct {
	*Contents
	newest    *Root
	histories map[uint32]wal.History
	origins   map[uint32]origin                 // of branches
	listedWAL map[archive.ID]*archive.Inventory // empty if Archived is set
	intactWAL map[archive.ID]*archive.Inventory // likewise
}

// origin is the part of NamedRoot.Record that says where a branch forks.
type origin struct {
	Parent uint32
	Fork   pg.LSN
}

func newSurvey(c *Contents) (*survey, error) {
	s := &survey{Contents: c, newest: c.Roots[0], histories: map[uint32]wal.History{}, origins: map[uint32]origin{}}
	for _, l := range s.newest.lines() {
		history, err := l.history()
		if err != nil {
			return nil, fmt.Errorf("lineage %d: %w", l.Branch, err)
		}
		s.histories[l.Branch] = history
	}
	for _, n := range s.newest.Named {
		if n.Record == nil {
			continue
		}
		var o origin
		if err := json.Unmarshal(n.Record, &o); err != nil {
			return nil, fmt.Errorf("lineage %d: %w", n.Branch, err)
		}
		s.origins[n.Branch] = o
	}
	s.indexWAL()
	return s, nil
}

// lines returns the lineages, parents first, also of a root that predates Lines.
func (r *Root) lines() []BranchRecord {
	if len(r.Lines) > 0 {
		return r.Lines
	}
	var lines []BranchRecord
	for _, b := range r.Branches {
		l := BranchRecord{Branch: b.Branch, Timeline: r.History.Timeline}
		if len(r.History.Parents) > 0 {
			l.History = r.History.Format()
		}
		lines = append(lines, l)
	}
	return lines
}

func (l BranchRecord) history() (wal.History, error) {
	if len(l.History) == 0 {
		return wal.History{Timeline: l.Timeline}, nil
	}
	return wal.ParseHistory(l.Timeline, l.History)
}

// reachFrom follows a recovery from the newest root, or from a variant of it that has other layers.
func (s *survey) reachFrom(root *Root) *Reach {
	reach := &Reach{Root: root, Main: root.Main, Lineages: map[uint32]LineageReach{}}
	lines := root.lines()
	if reach.Main == 0 && len(lines) > 0 {
		reach.Main = lines[len(lines)-1].Branch
	}
	if reach.Main != 0 { // a root lists a new history only once it is imported
		reach.Lineages[reach.Main] = LineageReach{Limit: ErrIncomplete}
	}
	for _, l := range lines {
		reach.Lineages[l.Branch] = s.lineage(reach, l)
	}
	for _, n := range root.Named {
		reach.Lineages[n.Branch] = s.branch(reach, n)
	}
	reach.Replays = append(reach.Replays, s.unlistedFailovers()...)
	return reach
}

// lineage returns the reach of a lineage, and adds its replay. It starts from its layers if those of its parent reach
// the fork. Otherwise it starts from the fork, provided that the parent's WAL gets there.
func (s *survey) lineage(reach *Reach, l BranchRecord) LineageReach {
	parent := reach.Lineages[l.Parent]
	if l.Parent != 0 && !ReachesFork(parent.End, l.Fork) {
		return behind(parent)
	}
	var layers usableLayers
	if l.Parent == 0 || parent.Layers >= l.Fork {
		layers = s.usableLayers(reach.Root, l)
	}
	r := LineageReach{Oldest: max(l.Start, l.Consistent, l.Fork, reach.Root.Horizons[l.Branch]), Layers: s.limited(l.Branch, layers.end)}
	if r.Layers == 0 && l.Parent == 0 {
		return LineageReach{Limit: cmp.Or(layers.damage, ErrIncomplete)}
	}
	r.End = max(r.Layers, l.Fork)
	if isMain := l.Branch == reach.Main; isMain || !l.Expired { // the WAL of an expired lineage was deleted on purpose
		replay := s.replay(l, r.Layers, isMain)
		r.Limit = replay.Gap()
		if replay.End > replay.From {
			r.End = replay.End
		}
		if isMain || (replay.To > replay.From && !l.Deleted) {
			reach.Replays = append(reach.Replays, replay)
		}
	}
	if layers.hasHole {
		r.Layers = min(r.Layers, layers.hole)
		r.End = min(r.End, layers.hole)
		r.Limit = layers.damage
	}
	if layers.damage != nil && r.End < r.Oldest {
		return LineageReach{Limit: layers.damage}
	}
	r.Oldest = min(r.Oldest, r.End)
	return r
}

// branch returns the reach of a named branch. It has no archived WAL, so it ends before its first damaged layer.
func (s *survey) branch(reach *Reach, n NamedRoot) LineageReach {
	from := s.origins[n.Branch]
	for { // a parent without commits of its own has no layers
		further, isBranch := s.origins[from.Parent]
		if !isBranch || further.Fork != from.Fork || further.Parent >= from.Parent {
			break
		}
		from = further
	}
	parent := reach.Lineages[from.Parent]
	// A branch gets layers only after the backup of its parent has reached the fork. Only a listing can disprove that.
	trusted := s.Objects == nil && parent.End != 0
	if !trusted && !ReachesFork(parent.End, from.Fork) {
		return behind(parent)
	}
	count, damage := s.intactLayers(n.Layers)
	if count == 0 {
		return LineageReach{Limit: cmp.Or(damage, ErrIncomplete)}
	}
	end := s.limited(n.Branch, n.Layers[count-1].Hi)
	oldest := max(from.Fork, reach.Root.Horizons[n.Branch])
	return LineageReach{Oldest: min(oldest, end), Layers: end, End: end, Limit: damage}
}

// behind is the reach of a child whose fork cannot be recovered.
func behind(parent LineageReach) LineageReach {
	switch {
	case parent.Limit == nil:
		return LineageReach{Limit: ErrParentBehind}
	case errors.Is(parent.Limit, ErrParentBehind):
		return LineageReach{Limit: parent.Limit}
	}
	return LineageReach{Limit: fmt.Errorf("%w: %w", ErrParentBehind, parent.Limit)}
}

// limited applies LayersLimit.
func (c *Contents) limited(branch uint32, end pg.LSN) pg.LSN {
	if limit, ok := c.LayersLimit[branch]; ok {
		return min(end, limit)
	}
	return end
}

// damageOf returns the first damage to what some lineages cannot do without.
func damageOf(needs []Need, branches ...uint32) error {
	for _, n := range needs {
		if n.Damage != nil && !n.Optional && slices.Contains(branches, n.Branch) {
			return n.Damage
		}
	}
	return nil
}
