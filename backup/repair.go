package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
)

// Repairs is the outcome of a repair of the backup.
type Repairs struct {
	Done    []string // what was uploaded again, for people
	Left    []error  // what a recovery would still lack, and why
	Damaged []string // the damaged objects that are still in use
}

// Repair replaces the layers, manifests and roots that are missing in the store, and those in the suspected objects
// that prove to be corrupt. It covers every shard that this node has, whichever node normally uploads it. A layer that
// cannot be replaced stays, because its intact parts may be the only copy. An error means that the search did not finish.
func (u *Uploader) Repair(ctx context.Context, suspects []string) (Repairs, error) {
	var repairs Repairs
	done := make(chan error, 1)
	task := func(ctx context.Context) { done <- u.repair(ctx, suspects, &repairs) }
	select {
	case u.tasks <- task:
	case <-ctx.Done():
		return Repairs{}, ctx.Err()
	}
	select {
	case err := <-done:
		return repairs, err
	case <-ctx.Done():
		return Repairs{}, ctx.Err()
	}
}

// repair is Repair on the goroutine of Run.
func (u *Uploader) repair(ctx context.Context, suspects []string, r *Repairs) error {
	defer u.setBegan(time.Time{})
	clear(u.blocks)
	clear(u.files)
	clear(u.releases)
	a, err := newAudit(ctx, u.opt.Store, suspects)
	if err != nil {
		return err
	}
	for _, branch := range u.branches() {
		for _, shard := range append(allShards(u.opt.History.Shards()), placement.Metadata) {
			if err := u.repairShard(ctx, a, shardKey{branch, shard}, r); err != nil {
				return err
			}
		}
	}
	if err := u.writeRoot(ctx); err != nil {
		return err
	}
	return u.repairRoots(ctx, suspects, r)
}

// shardDamage is what an audit has found in the backup of one shard.
type shardDamage struct {
	manifest    *Manifest // from the store or from memory; nil if neither has it
	manifestErr error     // of the stored manifest
	layers      []Layer   // the damaged ones, including image layers
	layerErr    error     // of the first of those
	parts       []Layer   // those layers, and the stored manifest if it is damaged
}

// auditLayer checks a layer or a manifest. It downloads no suspect again whose state is known.
func (u *Uploader) auditLayer(ctx context.Context, a *audit, l Layer) error {
	if slices.Contains(a.suspects, l.Object) || u.opt.Damage.Err(l) != nil {
		return u.opt.Damage.checkSuspect(ctx, a.store, l)
	}
	return a.check(ctx, l)
}

// recordLasting records the damage of a shard that could not be repaired. A listing has only suggested some of it.
func (u *Uploader) recordLasting(ctx context.Context, key shardKey, d shardDamage) error {
	for _, l := range d.parts {
		if u.opt.Damage == nil || u.opt.Damage.Err(l) != nil {
			continue
		}
		if err := u.opt.Damage.checkNeeded(ctx, u.opt.Store, key, l); isUnavailable(err) {
			return err
		}
	}
	return ctx.Err()
}

func (u *Uploader) auditShard(ctx context.Context, a *audit, key shardKey, current Current) (d shardDamage, _ error) {
	ref, err := ParseRef(current.Ref)
	if err != nil {
		return d, err
	}
	d.manifest, err = u.manifest(ctx, key, current.Ref)
	if err == nil {
		d.manifestErr = u.auditLayer(ctx, a, ref.extent())
	} else if d.manifestErr = CheckLayer(ctx, a.store, ref.extent()); d.manifestErr == nil {
		return d, err
	}
	if store.IsDamage(d.manifestErr) {
		d.parts = append(d.parts, ref.extent())
	} else if d.manifestErr != nil {
		return d, d.manifestErr
	}
	if d.manifest == nil {
		return d, nil
	}
	for _, l := range d.manifest.all() {
		err := u.auditLayer(ctx, a, l)
		if store.IsDamage(err) {
			d.layers = append(d.layers, l)
			d.parts = append(d.parts, l)
			d.layerErr = cmp.Or(d.layerErr, err)
		} else if err != nil {
			return d, err
		}
	}
	return d, nil
}

func (u *Uploader) repairShard(ctx context.Context, a *audit, key shardKey, r *Repairs) error {
	old := u.opt.Registry.Current(key.branch, key.shard)
	if old.Ref == "" {
		return nil
	}
	d, err := u.auditShard(ctx, a, key, old)
	if err != nil || len(d.parts) == 0 {
		return err
	}
	if err := u.opt.Registry.ReadBarrier(ctx); err != nil {
		return err
	}
	if u.opt.Registry.Current(key.branch, key.shard) != old { // the objects may have been replaced and collected
		return u.repairShard(ctx, a, key, r)
	}
	cause := cmp.Or(d.layerErr, d.manifestErr)
	err = u.replaceDamaged(ctx, key, old, d)
	if err == nil {
		r.Done = append(r.Done, fmt.Sprintf("%s was repaired (%v)", key, cause))
		return nil
	}
	r.Left = append(r.Left, fmt.Errorf("%s: %v; could not upload it again: %v", key, cause, err))
	for _, l := range d.parts {
		r.Damaged = append(r.Damaged, l.Object)
	}
	if isUnavailable(err) {
		return err
	}
	if d.manifestErr != nil && d.manifest != nil && !errors.Is(err, ErrConflict) { // the other layers need a manifest
		return u.republish(ctx, key, old, d.manifest)
	}
	if err := u.recordLasting(ctx, key, d); err != nil {
		return err
	}
	if err := u.coverDamage(ctx, key, old, d); err != nil {
		r.Left = append(r.Left, fmt.Errorf("%s: could not upload its later pages in place of the damaged layers: %v", key, err))
	}
	return nil
}

// replaceDamaged gives a shard a manifest without damage. There are three cases:
//
//   - The list of layers is lost. The shard starts again with a base layer.
//   - Only the stored manifest or image layers are damaged. The manifest is written again, without those.
//   - Other layers are damaged. They and all between them are exported from the page store again.
func (u *Uploader) replaceDamaged(ctx context.Context, key shardKey, old Current, d shardDamage) error {
	var c *change
	var err error
	if d.manifest == nil {
		m := u.emptyManifest(key)
		c, err = u.replace(ctx, old, m, span{}, func(w *pack) (chunk.Layer, error) { return u.export(ctx, m, 0, old.LSN, w) })
	} else {
		damaged := func(l Layer) bool { return slices.Contains(d.layers, l) }
		m := d.manifest.withoutImages(damaged)
		s := span{slices.IndexFunc(m.Layers, damaged), len(m.Layers)}
		if s.from < 0 {
			return u.republish(ctx, key, old, m)
		}
		for !damaged(m.Layers[s.to-1]) {
			s.to--
		}
		c, err = u.merges.reexport(ctx, old, m, s)
	}
	if err != nil {
		return err
	}
	g := &gathering{u: u, branch: key.branch}
	defer g.close()
	if err := g.add(ctx, c); err != nil {
		return err
	}
	return g.finish(ctx)
}

// republish installs a manifest that adds no layer to the current one.
func (u *Uploader) republish(ctx context.Context, key shardKey, old Current, m *Manifest) error {
	next := *m
	next.Epoch = old.Epoch
	return u.publish(ctx, key.branch, old.Epoch, []*change{{key: key, old: old, manifest: &next}}, time.Time{})
}

// repairRoots deletes the corrupt roots, after it has written a new one. Only the leader does. It reads the last few
// roots and the suspects.
func (u *Uploader) repairRoots(ctx context.Context, suspects []string, r *Repairs) error {
	if !u.opt.Registry.Leads() {
		return nil
	}
	release, err := u.holdRoots(ctx)
	if err != nil {
		return err
	}
	defer release()
	names, err := roots(ctx, u.opt.Store)
	if err != nil {
		return err
	}
	for i, name := range names {
		if i < len(names)-1-keepRoots && !slices.Contains(suspects, name) {
			continue
		}
		_, err := checkRoot(ctx, u.opt.Store, name)
		if err == nil || errors.Is(err, store.ErrNotExist) {
			continue
		}
		if !store.IsDamage(err) {
			return err
		}
		u.root = ""
		if err := u.writeHeld(ctx); err != nil {
			return err
		}
		if err := u.opt.Store.Delete(ctx, name); err != nil {
			return err
		}
		r.Done = append(r.Done, fmt.Sprintf("the corrupt %s was replaced", name))
	}
	return nil
}
