package backup

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Salvage rewrites a root so that a recovery avoids missing and damaged objects:
//
//   - After a corrupt newer root, or if a manifest or a layer is missing, the furthest surviving manifests apply.
//   - A lost manifest is rebuilt from its layers. Failing that, or if its base layer is missing, an older one applies.
//   - A shard ends before a damaged delta layer if the archived WAL can replace that. Otherwise the layer stays, and only
//     the reads that need it fail.
//   - The metadata ends before its first damaged layer, and not after any shard. Replay starts there.
//   - A lineage without metadata loses its manifests. If it has a parent, replay starts at its fork.
//
// It only reads the store. The new root must be read through WithSalvaged.
type Salvage struct {
	Store store.Store
	Dir   string // of the source
	Log   *slog.Logger
	// HasWAL reports whether the archive lists all WAL of the root's main lineage between two LSNs.
	HasWAL func(from, to pg.LSN) bool
	// ReadMetadata has the metadata layers read, and not just listed.
	ReadMetadata bool
	// TrustPages has no layer of pages read, unless Contents call its object damaged.
	TrustPages bool
	// Superseded says that the root was chosen although there are newer ones.
	Superseded bool
	// Contents spares Run their requests, and has it read the layers of the damaged objects. It may be nil.
	Contents *Contents

	// The results of Run.
	Damaged     []string         // objects
	Causes      map[uint32]error // why the backup of a lineage was cut short
	CorruptRoot error            // of a root that is newer than the given one
	NextBranch  uint32           // above all lineages that have manifests in the store

	root      *Root
	audit     *audit
	cutter    cutter
	manifests map[string]*Manifest // the intact ones, by reference
}

// salvagedShard is the backup of one shard, or of the metadata.
type salvagedShard struct {
	ManifestRoot           // Ref is empty once the manifest differs from the root's
	manifest     *Manifest // nil if it is lost
	intact       int       // number of layers before the first damaged one
	damage       error     // of that layer, or of the lost manifest
}

func (x *salvagedShard) use(m *Manifest) {
	x.Ref = ""
	x.LSN = m.Hi
	x.manifest = m
}

// cut keeps the first count layers.
func (x *salvagedShard) cut(count int) {
	end := x.manifest.Layers[count-1].Hi
	m := x.manifest.withoutImages(func(l Layer) bool { return l.Hi > end })
	m.Layers = m.Layers[:count]
	m.Hi = end
	x.use(m)
}

// layersUpTo counts the layers that end at or before an LSN.
func (m *Manifest) layersUpTo(at pg.LSN) (count int) {
	for count < len(m.Layers) && m.Layers[count].Hi <= at {
		count++
	}
	return count
}

// Run returns the root from which to recover. It fails if the store does, and never takes that for damage.
func (s *Salvage) Run(ctx context.Context, root *Root) (_ *Root, err error) {
	s.root = root
	s.Causes = map[uint32]error{}
	contents := s.Contents
	if contents == nil {
		contents, err = readOwnContents(ctx, s.Store, root)
		if err != nil {
			return nil, err
		}
	}
	listed, err := newSurvey(contents)
	if err != nil {
		return nil, err
	}
	s.cutter = cutter{root, func(l BranchRecord, from, to pg.LSN) bool {
		if l.Branch == root.Main {
			return s.HasWAL(from, to)
		}
		return listed.hasWAL(l, from, to)
	}}
	s.manifests = contents.Manifests
	s.audit = &audit{store: s.Store, listed: contents.Objects, suspects: contents.Damaged}
	for name := range s.audit.listed {
		var branch uint32
		if _, err := fmt.Sscanf(name, manifestsDir+"%d/", &branch); err == nil {
			s.NextBranch = max(s.NextBranch, branch+1)
		}
	}
	if err := s.checkNewerRoots(ctx); err != nil {
		return nil, err
	}
	next := *root
	next.Branches = nil
	for _, b := range root.Branches {
		if b.whole(root.Shards) {
			if b.Manifests, err = s.lineage(ctx, b); err != nil {
				return nil, err
			}
		}
		next.Branches = append(next.Branches, b)
	}
	return &next, nil
}

func (s *Salvage) checkNewerRoots(ctx context.Context) error {
	if s.Superseded {
		return nil
	}
	names, err := roots(ctx, s.Store)
	if err != nil {
		return err
	}
	for _, name := range names {
		if name <= s.root.name() {
			continue
		}
		_, err := checkRoot(ctx, s.Store, name)
		if errors.Is(err, store.ErrCorrupt) {
			s.CorruptRoot = err
		} else if err != nil && !store.IsDamage(err) {
			return err
		}
	}
	return nil
}

// lineage returns the manifests from which to recover a lineage, or none.
func (s *Salvage) lineage(ctx context.Context, b BranchRoot) (list []ManifestRoot, _ error) {
	var shards []*salvagedShard
	var metadata *salvagedShard
	for _, m := range b.Manifests {
		x := &salvagedShard{ManifestRoot: m}
		shards = append(shards, x)
		if m.Shard == placement.Metadata {
			metadata = x
		}
	}
	if err := s.checkEach(b.Branch, shards, func(x *salvagedShard) error { return s.readManifest(ctx, x) }); err != nil {
		return nil, err
	}
	lacksManifest := slices.ContainsFunc(shards, func(x *salvagedShard) bool { return x.manifest == nil })
	if lacksManifest && s.cutter.replayableFromFork(s.root.record(b.Branch)) {
		return nil, nil
	}
	if err := s.replaceManifests(ctx, b.Branch, shards); err != nil {
		return nil, err
	}
	if metadata.manifest == nil {
		return nil, nil
	}
	if err := s.matchMetadata(ctx, shards, metadata); err != nil {
		return nil, err
	}
	if err := s.checkEach(b.Branch, shards, func(x *salvagedShard) error { return s.checkLayers(ctx, x, metadata.manifest) }); err != nil {
		return nil, err
	}
	if !s.cutter.cutAtDamage(shards, metadata) {
		return nil, nil
	}
	for _, x := range shards {
		if x.Ref == "" {
			var err error
			if x.Ref, err = saveSalvaged(s.Dir, x.manifest); err != nil {
				return nil, err
			}
		}
		list = append(list, x.ManifestRoot)
	}
	return list, nil
}

// salvageRequests is how many shards are checked at a time.
const salvageRequests = 32

// checkEach checks all shards, and records the damage that it finds. It returns any other error.
func (s *Salvage) checkEach(branch uint32, shards []*salvagedShard, check func(*salvagedShard) error) error {
	var g errgroup.Group
	g.SetLimit(salvageRequests)
	for _, x := range shards {
		g.Go(func() error {
			x.damage = check(x)
			if store.IsDamage(x.damage) {
				return nil
			}
			return x.damage
		})
	}
	if err := g.Wait(); err != nil {
		return err
	}
	for _, x := range shards {
		if e, ok := errors.AsType[*store.Error](x.damage); ok {
			s.Causes[branch] = fmt.Errorf("%s: %w", shardKey{branch, x.Shard}, x.damage)
			s.Damaged = append(s.Damaged, e.Name)
			s.Log.Warn("the backup has a missing or corrupt object", "error", s.Causes[branch])
		}
	}
	return nil
}

func (s *Salvage) readManifest(ctx context.Context, x *salvagedShard) error {
	x.manifest = s.manifests[x.Ref]
	if x.manifest != nil {
		return nil
	}
	ref, err := ParseRef(x.Ref)
	if err != nil {
		return err
	}
	x.manifest, err = checkManifest(ctx, s.Store, ref)
	return err
}

// replaceManifests looks for better manifests than the root's, if there is a reason to.
func (s *Salvage) replaceManifests(ctx context.Context, branch uint32, shards []*salvagedShard) error {
	incomplete := func(x *salvagedShard) bool { return x.manifest == nil || !s.audit.hasLayers(x.manifest.Layers) }
	if s.CorruptRoot == nil && !slices.ContainsFunc(shards, incomplete) {
		return nil
	}
	surviving, err := s.audit.survivingManifests(ctx, branch, ^pg.LSN(0))
	if err != nil {
		return err
	}
	var layers map[placement.Shard][]Layer
	for _, x := range shards {
		other := surviving[x.Shard]
		if other != nil && s.better(other, x) {
			if other.Hi < x.LSN {
				s.Causes[branch] = fmt.Errorf("%s: its base layer in %s is missing", shardKey{branch, x.Shard}, x.manifest.Layers[0].Object)
			}
			x.use(other)
		}
		if x.manifest != nil {
			continue
		}
		if layers == nil {
			s.Log.Warn("reading all layers of a lineage to rebuild its manifests", "branch", branch)
			if layers, err = s.audit.survivingLayers(ctx, branch); err != nil {
				return err
			}
		}
		if chain := chainTo(layers[x.Shard], x.LSN); chain != nil {
			if err := s.audit.addChecksums(ctx, chain); err != nil {
				return err
			}
			x.use(&Manifest{
				Format: manifestFormat, Branch: branch, Shard: x.Shard, Shards: s.root.Shards, SegmentBlocks: s.root.SegmentBlocks, Hi: x.LSN, Layers: chain,
			})
		} else if other != nil {
			x.use(other)
		}
	}
	return nil
}

// better reports whether a surviving manifest gives more than the shard's present one can.
func (s *Salvage) better(other *Manifest, x *salvagedShard) bool {
	switch {
	case x.manifest == nil:
		return other.Hi >= x.LSN
	case s.audit.hasLayers(x.manifest.Layers):
		return other.Hi > x.LSN
	}
	return other.Hi >= x.LSN || !s.audit.hasLayers(x.manifest.Layers[:1])
}

// matchMetadata falls back to older metadata if a shard has fallen back to before the metadata's base layer ends.
func (s *Salvage) matchMetadata(ctx context.Context, shards []*salvagedShard, metadata *salvagedShard) error {
	end := metadata.LSN
	for _, x := range shards {
		end = min(end, x.LSN)
	}
	if metadata.manifest.layersUpTo(end) > 0 {
		return nil
	}
	surviving, err := s.audit.survivingManifests(ctx, metadata.manifest.Branch, end)
	if older := surviving[placement.Metadata]; older != nil {
		metadata.use(older)
	}
	return err
}

// A node serves before it has read the layers of pages. Only the last few small deltas are read in advance, if the WAL
// could replace them.
const (
	recentLayers     = 2
	recentLayerBytes = 4 << 20
)

func (s *Salvage) checkLayers(ctx context.Context, x *salvagedShard, metadata *Manifest) error {
	if x.manifest == nil {
		return nil
	}
	for i, l := range x.manifest.Layers {
		read := s.ReadMetadata
		if x.Shard != placement.Metadata {
			recent := i >= len(x.manifest.Layers)-recentLayers && l.Length <= recentLayerBytes
			read = recent && !s.TrustPages && !l.Empty && s.cutter.replayable(l, metadata)
		}
		err := s.audit.check(ctx, l)
		if err == nil && read {
			err = CheckLayer(ctx, s.Store, l)
		}
		if err != nil {
			return err
		}
		x.intact++
	}
	return nil
}
