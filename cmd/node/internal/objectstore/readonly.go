package objectstore

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"everpage/backup"
	"everpage/cluster/placement"
	"everpage/cmd/node/internal/duty"
	"everpage/wal/disk"
)

// ReadOnly reports whether the node was started with --read-only. o may be nil.
func (o *Objects) ReadOnly() bool { return o != nil && o.Backend.opt.ReadOnly }

// Temporary reports whether the node lives for a single task. o may be nil.
func (o *Objects) Temporary() bool { return o != nil && o.opt.Temporary }

// runReadOnly fills the shards from a store that another cluster owns, until ctx ends.
func (o *Objects) runReadOnly(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	if o.Temporary() {
		g.Go(func() error { return o.Source.ReadAhead(ctx) })
	} else {
		g.Go(func() error { return o.Restorer.Run(ctx) })
		g.Go(func() error { return o.watchDuties(ctx) })
	}
	g.Go(func() error { return o.repeat(ctx, "following the owner's changes to the backup", o.followOwner) })
	return g.Wait()
}

// followOwnerEvery is the interval at which a read-only node reads the newest root.
const followOwnerEvery = 2 * time.Second

// followOwner adopts the owner's newer manifests. The owner does not know of this node, and deletes the manifests and
// layers that it has replaced.
func (o *Objects) followOwner(ctx context.Context) (time.Duration, error) {
	if len(o.cluster.State().Manifests) == 0 {
		return followOwnerEvery, nil
	}
	root, err := backup.ReadRoot(ctx, o.Store)
	if err != nil {
		return 0, err
	}
	var failures []error
	for _, lineage := range root.Branches {
		if o.Registry.Current(lineage.Branch, placement.Metadata).Ref != "" {
			failures = append(failures, o.adoptManifests(ctx, lineage))
		}
	}
	return followOwnerEvery, duty.WithRemedy(errors.Join(failures...), "if reads fail, start the node again with an empty data directory")
}

// adoptManifests installs the owner's manifests of a lineage, except those with another base layer. That may lack moments
// which have expired for the owner, but which this node still offers.
func (o *Objects) adoptManifests(ctx context.Context, lineage backup.BranchRoot) error {
	bases, err := o.recoveredBases(ctx, lineage.Branch)
	if err != nil {
		return err
	}
	var rebased error
	present := map[string]bool{}
	for _, newest := range lineage.Manifests {
		current := o.Registry.Current(lineage.Branch, newest.Shard)
		if current.Ref == newest.Ref {
			continue
		}
		m, err := backup.ReadManifest(ctx, o.Store, newest.Ref)
		if err != nil {
			return err
		}
		// Of the metadata's manifest, reads need only the number of shards.
		if newest.Shard != placement.Metadata && !slices.Contains(m.Layers, bases[newest.Shard]) {
			rebased = fmt.Errorf("the owner has removed old history from the backup of lineage %d", lineage.Branch)
			continue
		}
		if err := o.findLayers(ctx, m, present); err != nil {
			return err
		}
		if err := o.Registry.Set(ctx, lineage.Branch, newest.Shard, current, backup.Next{Ref: newest.Ref, LSN: newest.LSN}); err != nil {
			return err
		}
	}
	return rebased
}

// findLayers fails if a layer of a manifest is damaged, so that the node keeps the manifest by which its recovery has avoided
// that layer. present remembers the objects that were found.
func (o *Objects) findLayers(ctx context.Context, m *backup.Manifest, present map[string]bool) error {
	suspects, err := o.suspects()
	if err != nil {
		return err
	}
	for _, l := range m.Layers {
		if slices.Contains(suspects, l.Object) {
			return fmt.Errorf("the owner still uses %s, which the recovery found damaged", l.Object)
		}
		if present[l.Object] {
			continue
		}
		if _, err := o.Store.Stat(ctx, l.Object); err != nil {
			return err
		}
		present[l.Object] = true
	}
	return nil
}

// recoveredBases returns the base layers with which a lineage was recovered. They are kept in the data directory, because
// after a restart the manifests that name them may be gone.
func (o *Objects) recoveredBases(ctx context.Context, lineage uint32) (map[placement.Shard]backup.Layer, error) {
	path := filepath.Join(o.Backend.opt.Data, fmt.Sprintf("read-only-bases-%d", lineage))
	bases := map[placement.Shard]backup.Layer{}
	text, err := os.ReadFile(path)
	if err == nil {
		return bases, json.Unmarshal(text, &bases)
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	manifests, err := o.Source.Manifests(ctx, []uint32{lineage}, o.store.Shards())
	if err != nil {
		return nil, err
	}
	for _, m := range manifests {
		if len(m.Layers) > 0 {
			bases[m.Shard] = m.Layers[0]
		}
	}
	text, err = json.Marshal(bases)
	if err != nil {
		return nil, err
	}
	return bases, disk.Replace(path, text)
}
