package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup/archive"
	"everpage/backup/internal/objectname"
	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// Inventory lists the layers and manifests in a store, and which of them the registry needs.
type Inventory struct {
	Objects map[string]store.Info
	Bytes   int64
	Needed  map[string]bool // objects that hold a current manifest or are referenced by one
	Lists   []*Manifest     // the current manifests
	Rooted  []*Manifest     // those of the newest root that are not current
	Oldest  map[uint32]pg.LSN
	Strange []string // objects that this release does not recognize
	// WALFrom is the LSN, by lineage, at which a recovery from the newest root would start reading WAL.
	WALFrom map[uint32]pg.LSN
	root    *Root // nil: there is none
	read    map[string]bool
	named   []*Manifest // made up for the layers of named branches

	// See superseded.go.
	spared  map[string]bool // objects that are not needed, but no orphans either
	recent  []*Inventory    // one for each recent root, with only that and WALFrom
	retired []store.Info    // roots
	surplus []store.Info    // the retired roots that may be deleted
}

// The kinds of objects, as their names begin.
const (
	layersDir    = "layers/"
	manifestsDir = "manifests/"
	walDir       = "wal/"
)

// TakeInventory lists the directories that can have orphans, and reads the current manifests of the lineages. A listing
// of a whole versioned bucket would have to pass the delete markers of all heartbeats.
func TakeInventory(ctx context.Context, s store.Store, r Registry, branches []uint32, shards uint32) (*Inventory, error) {
	inv := &Inventory{
		Objects: map[string]store.Info{}, Needed: map[string]bool{}, read: map[string]bool{}, spared: map[string]bool{},
		Oldest: map[uint32]pg.LSN{}, WALFrom: map[uint32]pg.LSN{},
	}
	// The listing comes first: what is uploaded meanwhile is not in it, so that it can't be taken for garbage.
	add := func(i store.Info) error {
		if objectname.Deletable(i.Name) {
			inv.Objects[i.Name] = i
			inv.Bytes += i.Size
		} else {
			inv.Strange = append(inv.Strange, i.Name)
		}
		return nil
	}
	for _, dir := range []string{layersDir, manifestsDir, probeDir} {
		if err := s.List(ctx, dir, add); err != nil {
			return nil, err
		}
	}
	if err := r.ReadBarrier(ctx); err != nil {
		return nil, err
	}
	for _, b := range branches {
		// What is small comes first: it never goes beyond the shards, and these go on meanwhile.
		for _, shard := range append([]placement.Shard{placement.Metadata}, allShards(shards)...) {
			c := r.Current(b, shard)
			if c.Ref == "" {
				continue
			}
			m, err := ReadManifest(ctx, s, c.Ref)
			if err != nil {
				return nil, fmt.Errorf("manifest of shard %d of lineage %d: %w", shard, b, err)
			}
			inv.Lists = append(inv.Lists, m)
			inv.read[c.Ref] = true
			ref, err := ParseRef(c.Ref)
			if err != nil {
				return nil, err
			}
			inv.Needed[ref.Object] = true
			addObjects(inv.Needed, m.all())
			if shard == placement.Metadata {
				inv.Oldest[b] = max(inv.Oldest[b], m.Hi)
			}
		}
	}
	if named, ok := r.(namedRegistry); ok {
		inv.needNamed(named.Named())
	}
	if err := inv.needRoot(ctx, s); err != nil {
		return nil, err
	}
	return inv, inv.newer(ctx, s)
}

func (inv *Inventory) needNamed(list []NamedRoot) {
	for _, n := range list {
		inv.named = append(inv.named, n.asManifest())
		addObjects(inv.Needed, n.Layers)
	}
}

// newer adds the needed objects that came after the listing.
func (inv *Inventory) newer(ctx context.Context, s store.Store) error {
	for _, name := range inv.Missing() {
		i, err := s.Stat(ctx, name)
		if errors.Is(err, store.ErrNotExist) {
			continue
		}
		if err != nil {
			return err
		}
		inv.Objects[name] = i
		inv.Bytes += i.Size
	}
	return nil
}

// needRoot adds what the newest root refers to: where it was not replaced since, as after a stop, recovery would begin with older manifests than the current.
func (inv *Inventory) needRoot(ctx context.Context, s store.Store) error {
	root, err := ReadRoot(ctx, s)
	if errors.Is(err, ErrNoRoot) {
		return nil
	}
	if err != nil {
		return err
	}
	inv.root = root
	inv.needNamed(root.Named)
	inv.WALFrom = root.walFrom()
	for _, b := range root.Branches {
		for _, have := range b.Manifests {
			ref, err := ParseRef(have.Ref)
			if err != nil {
				return err
			}
			if inv.read[have.Ref] {
				continue
			}
			inv.Needed[ref.Object] = true
			m, err := ReadManifest(ctx, s, have.Ref)
			if err != nil {
				return fmt.Errorf("manifest of shard %d of lineage %d in the newest root: %w", have.Shard, b.Branch, err)
			}
			inv.Rooted = append(inv.Rooted, m)
			addObjects(inv.Needed, m.all())
		}
	}
	return nil
}

// Orphans lists the objects that no current manifest needs and that predate before. Newer ones may belong to uploads in
// progress.
func (inv *Inventory) Orphans(before time.Time) (list []store.Info) {
	for name, i := range inv.Objects {
		if !inv.Needed[name] && !inv.spared[name] && i.Modified.Before(before) {
			list = append(list, i)
		}
	}
	slices.SortFunc(list, func(a, b store.Info) int { return strings.Compare(a.Name, b.Name) })
	return list
}

// Missing lists the objects that are needed but absent.
func (inv *Inventory) Missing() (list []string) {
	for name := range inv.Needed {
		if _, ok := inv.Objects[name]; !ok {
			list = append(list, name)
		}
	}
	slices.Sort(list)
	return list
}

// Collector deletes unneeded objects.
type Collector struct {
	Store    store.Store
	Registry Registry
	// Branches lists every lineage that the registry may know, even if this node lacks it. Objects of other lineages
	// are garbage.
	Branches func() []uint32
	Shards   uint32
	WAL      func() []WAL // of all histories; nil or none: no WAL is deleted
	Several  bool         // WAL lists every history, so the WAL of others is deleted, as their layers are
	Grace    time.Duration
	Owns     func(ctx context.Context) error // verifies that this cluster owns the store; nil skips the check
	// HoldRoots blocks root writes while the needed objects are determined; see Uploader.HoldRoots. It may be nil if no
	// roots are written.
	HoldRoots func(ctx context.Context) (release func(), err error)

	// An object's timestamp may be the start of its upload. Grace is therefore counted back from the start of the
	// oldest upload in progress; otherwise one that takes longer would be refused every time.
	Uploading func() time.Duration // see Uploader.Uploading; nil if this node does not upload
	Sweeper   store.Sweeper        // knows the uploads of all nodes; nil: they are not known
	Abandoned time.Duration        // time without progress after which an upload is aborted

	Clock *Clock // tells the time of a full store; if nil, that stands still at its last write
}

// WAL specifies which archived WAL of one history to retain.
type WAL struct {
	ID       archive.ID
	Branches []uint32
	Keep     time.Duration // retention period, even for WAL that recovery does not need
	From     pg.LSN        // start of the needed WAL: the oldest layer end from which recovery may resume
}

// ErrNotLeader indicates that this node may not delete objects, because it is not the leader.
var ErrNotLeader = errors.New("this node is not the leader: only the leader deletes objects")

// Collect deletes the orphans, the WAL that no recovery reads and the retired roots, or lists them with dryRun. It works
// in a full store too, but fails there if it finds no garbage.
func (c *Collector) Collect(ctx context.Context, dryRun bool) (removed []store.Info, err error) {
	term := c.Registry.Term()
	if !c.Registry.Leads() {
		return nil, ErrNotLeader
	}
	if c.Owns != nil {
		if err := c.Owns(ctx); err != nil {
			return nil, err
		}
	}
	run := &collection{Collector: *c, dryRun: dryRun}
	if err := run.begin(ctx); err != nil {
		return nil, err
	}
	list, err := run.garbage(ctx)
	if err != nil || dryRun {
		return list, err
	}
	if run.full != nil && len(list) == 0 {
		return nil, fmt.Errorf(`the object store is full, and this source has nothing there that has been garbage for --gc-grace (%s); `+
			`add space, or keep less WAL with "everpage retention set --wal": %w`, c.Grace, run.full)
	}
	return c.remove(ctx, term, list)
}

// collection is one run of a Collector.
type collection struct {
	Collector // a copy
	dryRun    bool
	// before is the start of the grace period, by the store's clock. An older object that is not needed now is never needed
	// again: an upload in progress is refused and repeated if its manifest names one, and later roots name only current
	// manifests.
	before time.Time
	full   error // of a write that the store had no space for; see collectfull.go
}

// begin reads the store's clock, and has all listings go through a fencingStore.
func (c *collection) begin(ctx context.Context) error {
	now, err := c.storeTime(ctx)
	if err != nil {
		return err
	}
	c.before = c.uploadsBegan(ctx, now, c.dryRun).Add(-c.Grace).Truncate(time.Microsecond)
	if !c.dryRun {
		c.Store = &fencingStore{
			Store: c.Store, registry: c.Registry, before: c.before, upload: now.Sub(c.before) - c.Grace,
			now: now, probed: time.Now(), estimated: c.full != nil,
		}
	}
	return nil
}

func (c *collection) storeTime(ctx context.Context) (time.Time, error) {
	if c.dryRun {
		return time.Now(), nil // may be hours off, which does not matter to a list
	}
	if c.Clock == nil {
		c.Clock = &Clock{}
	}
	now, err := Probe(ctx, c.Store, "collect")
	if store.IsFull(err) {
		c.full = err
		return c.estimateTime(ctx)
	}
	if err == nil {
		c.Clock.set(now)
	}
	return now, err
}

// uploadsBegan aborts abandoned uploads and returns when the oldest other one began, or now.
func (c *Collector) uploadsBegan(ctx context.Context, now time.Time, dryRun bool) time.Time {
	began := now
	if c.Uploading != nil {
		began = now.Add(-c.Uploading())
	}
	if c.Sweeper == nil || dryRun {
		return began
	}
	// Collection is safe without the sweep, and Guard.Review reports missing rights.
	_, _ = c.Sweeper.SweepUploads(ctx, walDir, now.Add(-c.Abandoned))
	if oldest, _ := c.Sweeper.SweepUploads(ctx, layersDir, now.Add(-c.Abandoned)); !oldest.IsZero() && oldest.Before(began) {
		return oldest
	}
	return began
}

// garbage lists what has not been needed during the grace period. The roots come last, because in a full store only they
// prove that their objects are garbage.
func (c *collection) garbage(ctx context.Context) ([]store.Info, error) {
	inv, err := c.heldInventory(ctx)
	if err != nil {
		return nil, err
	}
	if err := inv.spareRecent(ctx, c.Store, c.before); err != nil {
		return nil, err
	}
	if c.full != nil {
		if err := inv.spareForLateRoots(ctx, c.Store, c.Branches()); err != nil {
			return nil, err
		}
	}
	archived, err := c.garbageWAL(ctx, inv)
	if err != nil {
		return nil, err
	}
	return slices.Concat(inv.Orphans(c.before), archived, inv.surplus), nil
}

// heldInventory takes an inventory while the roots are held, unless the store has no space for a root.
func (c *collection) heldInventory(ctx context.Context) (*Inventory, error) {
	if c.HoldRoots == nil || c.dryRun {
		return c.inventory(ctx)
	}
	release, err := c.HoldRoots(ctx)
	switch {
	case store.IsFull(err):
		c.full = err
	case err != nil:
		return nil, err
	default:
		defer release()
	}
	return c.inventory(ctx)
}

func (c *collection) garbageWAL(ctx context.Context, inv *Inventory) (list []store.Info, _ error) {
	if c.WAL == nil {
		return list, nil
	}
	histories := c.WAL()
	for _, w := range histories {
		old, err := inv.expiredWAL(ctx, c.Store, w, c.before)
		if err != nil {
			return nil, err
		}
		list = append(list, old...)
	}
	if !c.Several || !inv.rootWithin(histories) { // it costs space only, and nobody could bring it back
		return list, nil
	}
	var known []archive.ID
	for _, w := range histories {
		known = append(known, w.ID)
	}
	deleted, err := archive.Others(ctx, c.Store, known, c.before)
	return append(list, deleted...), err
}

// rootWithin tells whether recovery by the newest root, or by a recent one, knows no other histories than these.
func (inv *Inventory) rootWithin(histories []WAL) bool {
	if slices.ContainsFunc(inv.recent, func(recent *Inventory) bool { return !recent.rootWithin(histories) }) {
		return false
	}
	return inv.root != nil && !slices.ContainsFunc(inv.root.Lines, func(l BranchRecord) bool {
		return !slices.ContainsFunc(histories, func(w WAL) bool { return slices.Contains(w.Branches, l.Branch) })
	})
}

// inventory takes one that lacks no needed object. An object also looks missing if its manifest was replaced and collected
// meanwhile, so it counts only if two inventories in a row lack it.
func (c *Collector) inventory(ctx context.Context) (*Inventory, error) {
	var before []string
	for {
		inv, err := TakeInventory(ctx, c.Store, c.Registry, c.Branches(), c.Shards)
		if err != nil {
			return nil, err
		}
		missing := slices.DeleteFunc(inv.Missing(), inv.isImage) // nothing is lost with one of these
		if len(missing) == 0 {
			return inv, nil
		}
		if still := slices.DeleteFunc(before, func(name string) bool { return !slices.Contains(missing, name) }); len(still) > 0 {
			return nil, fmt.Errorf("nothing was deleted, because required objects are missing: %s", strings.Join(still, ", "))
		}
		before = missing
	}
}

// BranchSummary summarizes the backup of a lineage.
type BranchSummary struct {
	Branch         uint32
	Oldest, Newest pg.LSN
	Shards         int
	Layers         int
	Bytes          int64
}

// Summarize adds up manifests by lineage.
func Summarize(list []*Manifest) (out []BranchSummary) {
	for _, m := range list {
		i := slices.IndexFunc(out, func(b BranchSummary) bool { return b.Branch == m.Branch })
		if i < 0 {
			out = append(out, BranchSummary{Branch: m.Branch})
			i = len(out) - 1
		}
		b := &out[i]
		b.Layers += len(m.all())
		b.Bytes += bytesOf(m.all())
		if m.Shard == placement.Metadata {
			b.Newest = m.Hi
			continue
		}
		b.Shards++
		b.Oldest = max(b.Oldest, m.Lo())
	}
	return out
}

// Manifests returns the current manifests of some lineages.
func (s *Source) Manifests(ctx context.Context, branches []uint32, shards uint32) ([]*Manifest, error) {
	var keys []shardKey
	for _, b := range branches {
		for _, shard := range append(allShards(shards), placement.Metadata) {
			if s.registry.Current(b, shard).Ref != "" {
				keys = append(keys, shardKey{b, shard})
			}
		}
	}
	list := make([]*Manifest, len(keys))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(readers)
	for i, key := range keys {
		g.Go(func() (err error) {
			list[i], err = s.manifest(ctx, key)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}
	return list, nil
}
