package backup

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"golang.org/x/sync/errgroup"

	"everpage/backup/store"
	"everpage/cluster/placement"
	"everpage/wal/pg"
)

// This file recovers a torn copy: one that a tool such as rsync has made while the cluster wrote. The tool lists each
// directory at another time, so the copy's newest root may name objects that it has missed. It does have the root that was
// the newest when it began, with all that this needs (see superseded.go).
//
// Nothing tells a torn copy from a store that has lost its newest objects, so the newest root is never set aside. Its
// lineages, branches, kept points and settings apply, and the caller must report where a recovery falls short of it. An
// earlier root only lends its layers. Corrupt objects are left to Salvage.

// Torn replaces the missing layers and manifests of a root with those of earlier roots. It only reads the store.
type Torn struct {
	Store store.Store
	// HasWAL reports whether the archive lists all WAL of a lineage between two LSNs.
	HasWAL func(l BranchRecord, from, to pg.LSN) (bool, error)

	// Missing is a result of Run. It has the error of a missing object for each lineage or branch that got earlier layers.
	Missing map[uint32]error

	newest    *Root
	audit     *audit
	manifests map[string]*Manifest // by reference; nil if it is corrupt
}

// Run returns the root from which to recover. If a named branch has got earlier layers, its Record still has the newest.
func (t *Torn) Run(ctx context.Context, newest *Root) (_ *Root, err error) {
	t.newest = newest
	t.Missing = map[uint32]error{}
	t.manifests = map[string]*Manifest{}
	t.audit, err = newAudit(ctx, t.Store, nil)
	if err != nil {
		return nil, err
	}
	next := *newest
	next.Branches = slices.Clone(newest.Branches)
	next.Lines = slices.Clone(newest.Lines)
	next.Named = slices.Clone(newest.Named)
	next.Horizons = map[uint32]pg.LSN{}
	maps.Copy(next.Horizons, newest.Horizons)
	for _, l := range newest.Lines {
		if l.Parent != 0 {
			continue
		}
		if err := t.mendHistory(ctx, &next, newest.descendants(l)); err != nil {
			return nil, err
		}
	}
	for i := range next.Named {
		if err := t.mendNamed(ctx, &next, &next.Named[i]); err != nil {
			return nil, err
		}
	}
	return &next, nil
}

// descendants returns a lineage and all that descend from it, parents first.
func (r *Root) descendants(first BranchRecord) []BranchRecord {
	list := []BranchRecord{first}
	for _, l := range r.Lines {
		if slices.ContainsFunc(list, func(parent BranchRecord) bool { return parent.Branch == l.Parent }) {
			list = append(list, l)
		}
	}
	return list
}

// wholeManifests returns the manifests of a lineage, or nil unless it has all of them.
func (r *Root) wholeManifests(branch uint32) []ManifestRoot {
	for _, b := range r.Branches {
		if b.Branch == branch && b.whole(r.Shards) {
			return b.Manifests
		}
	}
	return nil
}

// writer returns the ID of the cluster that wrote a root, if it says.
func (r *Root) writer() string {
	if len(r.Stamps) == 0 {
		return ""
	}
	return r.Stamps[len(r.Stamps)-1].Cluster
}

// findEarlier returns the newest of the earlier roots that suits, or nil. It does not look past a recovery, after which the
// same lineage may have taken another course.
func (t *Torn) findEarlier(ctx context.Context, suits func(*Root) (bool, error)) (*Root, error) {
	names, err := roots(ctx, t.Store)
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Backward(names) {
		if name >= t.newest.name() {
			continue
		}
		root, err := checkRoot(ctx, t.Store, name)
		if store.IsDamage(err) {
			continue
		}
		if err != nil || root.writer() != t.newest.writer() {
			return nil, err
		}
		found, err := suits(root)
		if err != nil || found {
			return root, err
		}
	}
	return nil, nil
}

// lacks says what the store lacks of a history, as one root describes it.
type lacks struct {
	manifest string // a missing object, or ""
	layer    string // likewise
	corrupt  bool   // a manifest cannot be read
}

// survey looks for the objects of a history. It raises ends to the end of each lineage's metadata, if that is all there.
func (t *Torn) survey(ctx context.Context, root *Root, history []BranchRecord, ends map[uint32]pg.LSN) (found lacks, _ error) {
	for _, l := range history {
		list := root.wholeManifests(l.Branch)
		if err := t.readManifests(ctx, list); err != nil {
			return found, err
		}
		for _, have := range list {
			ref, _ := ParseRef(have.Ref) // readManifests has checked it
			m, listed := t.manifests[have.Ref]
			switch {
			case !listed:
				found.manifest = ref.Object
			case m == nil:
				found.corrupt = true
			case t.firstMissing(m.Layers) >= 0:
				found.layer = m.Layers[t.firstMissing(m.Layers)].Object
			case have.Shard == placement.Metadata:
				ends[l.Branch] = max(ends[l.Branch], m.Hi)
			}
		}
	}
	return found, nil
}

// readManifests adds those manifests to t.manifests that the store lists.
func (t *Torn) readManifests(ctx context.Context, list []ManifestRoot) error {
	var refs []Ref
	for _, have := range list {
		ref, err := ParseRef(have.Ref)
		if err != nil {
			return err
		}
		if _, known := t.manifests[have.Ref]; !known && t.lists(ref.Object) {
			refs = append(refs, ref)
		}
	}
	read := make([]*Manifest, len(refs))
	var requests errgroup.Group
	requests.SetLimit(salvageRequests)
	for i, ref := range refs {
		requests.Go(func() (err error) {
			read[i], err = checkManifest(ctx, t.Store, ref)
			if store.IsDamage(err) {
				return nil
			}
			return err
		})
	}
	if err := requests.Wait(); err != nil {
		return err
	}
	for i, ref := range refs {
		t.manifests[ref.String()] = read[i]
	}
	return nil
}

func (t *Torn) lists(object string) bool {
	_, ok := t.audit.listed[object]
	return ok
}

// firstMissing returns the index of the first layer that the store does not list, or -1.
func (t *Torn) firstMissing(layers []Layer) int {
	return slices.IndexFunc(layers, func(l Layer) bool { return !t.lists(l.Object) })
}

// mendHistory gives a history with missing objects the layers of the newest root that has none missing. All its lineages go
// back together, because a parent's layers leave out what its children have replaced.
//
// That must cost no commit, so the archived WAL has to reach as far as Salvage would get: to the end of the newest root if
// only manifests are missing, which it can rebuild, and otherwise to the end of the surviving metadata.
func (t *Torn) mendHistory(ctx context.Context, next *Root, history []BranchRecord) error {
	ends := map[uint32]pg.LSN{}
	lacking, err := t.survey(ctx, t.newest, history, ends)
	missing := cmp.Or(lacking.layer, lacking.manifest)
	if err != nil || missing == "" {
		return err
	}
	earlier, err := t.findEarlier(ctx, func(root *Root) (bool, error) {
		found, err := t.survey(ctx, root, history, ends)
		lacking.layer = cmp.Or(lacking.layer, found.layer)
		return found == lacks{}, err
	})
	if err != nil || earlier == nil || earlier.wholeManifests(history[0].Branch) == nil {
		return err
	}
	for _, l := range history {
		from, to := max(earlier.LayersEnd(l.Branch), l.Fork, l.Begin), ends[l.Branch]
		if lacking.layer == "" {
			to = t.newest.LayersEnd(l.Branch)
		}
		if from >= to {
			continue
		}
		replayable, err := t.HasWAL(l, from, to)
		if err != nil || !replayable {
			return err
		}
	}
	for _, l := range history {
		t.Missing[l.Branch] = &store.Error{Op: "get", Name: missing, Kind: store.ErrNotExist}
		next.borrow(earlier, l.Branch)
	}
	return nil
}

// borrow takes a lineage's manifests from an earlier root, with the horizon and the expiry that go with them.
func (r *Root) borrow(earlier *Root, branch uint32) {
	r.Horizons[branch] = earlier.Horizons[branch]
	for i := range r.Branches {
		if r.Branches[i].Branch == branch {
			r.Branches[i].Manifests = earlier.wholeManifests(branch)
		}
	}
	for i := range r.Lines {
		if r.Lines[i].Branch == branch {
			r.Lines[i].Expired = earlier.record(branch).Expired
		}
	}
}

// mendNamed gives a branch with a missing layer those of an earlier root, if they reach further. The missing one may have
// replaced them. A branch has no archived WAL, so if it still ends early, the missing layer stays at the end of its list,
// where a recovery finds and reports it.
func (t *Torn) mendNamed(ctx context.Context, next *Root, n *NamedRoot) error {
	first := t.firstMissing(n.Layers)
	if first < 0 {
		return nil
	}
	missing := n.Layers[first]
	var layers []Layer
	earlier, err := t.findEarlier(ctx, func(root *Root) (bool, error) {
		layers = nil
		if i := slices.IndexFunc(root.Named, func(other NamedRoot) bool { return other.Branch == n.Branch }); i >= 0 {
			layers = root.Named[i].Layers
		}
		return t.firstMissing(layers) < 0, nil
	})
	if err != nil || earlier == nil || earlier.LayersEnd(n.Branch) <= missing.Lo {
		return err
	}
	if earlier.LayersEnd(n.Branch) < t.newest.LayersEnd(n.Branch) {
		layers = append(layers, missing)
	}
	n.Layers = layers
	next.Horizons[n.Branch] = earlier.Horizons[n.Branch]
	t.Missing[n.Branch] = &store.Error{Op: "get", Name: missing.Object, Kind: store.ErrNotExist}
	return nil
}
