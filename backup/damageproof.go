package backup

import (
	"context"
	"errors"
	"slices"

	"everpage/backup/store"
	"everpage/chunk"
	"everpage/cluster/placement"
)

// This file proves damage for a DamageRecord. A part is corrupt if repeated downloads agree on that. It is missing if a
// root that was read afterwards still needs it. No other failure is damage, and none ends a proof.

// Check is CheckLayer, and records corruption. For a layer with a proof, it only asks whether the object has changed.
func (d *DamageRecord) Check(ctx context.Context, s store.Store, l Layer) error {
	return d.prove(ctx, s, l.part(), func() error { return CheckLayer(ctx, s, l) })
}

// CheckWhole is Check for an object without parts. The errors of check must be those of store.CheckObject.
func (d *DamageRecord) CheckWhole(ctx context.Context, s store.Store, name string, check func() error) error {
	return d.prove(ctx, s, objectPart{Object: name}, check)
}

func (d *DamageRecord) prove(ctx context.Context, s store.Store, part objectPart, check func() error) error {
	if d == nil {
		return check()
	}
	state, err := readObjectState(ctx, s, part.Object) // first, so that a change during the check ends the proof
	if err != nil {
		return err
	}
	earlier, known := d.proof(part)
	if known && earlier.State == state && !earlier.expired() {
		return earlier
	}
	found := check()
	switch {
	case found == nil:
		d.remove(func(other objectPart) bool { return other == part })
	case errors.Is(found, store.ErrNotExist) && state.Missing && known:
		d.add(part, state, found)
	case errors.Is(found, store.ErrCorrupt) && !state.Missing:
		// An object may be too short to tell, and is then damaged in any case.
		if err := store.CheckDecrypted(ctx, s, part.Object); err != nil && !errors.Is(err, store.ErrTruncated) {
			return err
		}
		d.add(part, state, found)
	}
	return found
}

func readObjectState(ctx context.Context, s store.Store, name string) (objectState, error) {
	info, err := s.Stat(ctx, name)
	switch {
	case errors.Is(err, store.ErrNotExist):
		return objectState{Missing: true}, nil
	case errors.Is(err, store.ErrCorrupt), errors.Is(err, store.ErrTruncated):
		return objectState{}, nil
	case err != nil:
		return objectState{}, err
	}
	return objectState{Size: info.Size, Modified: info.Modified.UnixNano()}, nil
}

// checkNeeded is Check for a layer or the manifest of a shard, and also records that it is missing.
func (d *DamageRecord) checkNeeded(ctx context.Context, s store.Store, key shardKey, l Layer) error {
	found := d.Check(ctx, s, l)
	if d == nil || d.Err(l) != nil || !errors.Is(found, store.ErrNotExist) {
		return found
	}
	if newestRootNeeds(ctx, s, key, l) {
		d.add(l.part(), objectState{Missing: true}, found)
	}
	return found
}

// newestRootNeeds reports whether the newest root is known to need a layer or the manifest of a shard.
func newestRootNeeds(ctx context.Context, s store.Store, key shardKey, l Layer) bool {
	root, err := ReadRoot(ctx, s)
	if err != nil {
		return false
	}
	for _, b := range root.Branches {
		for _, listed := range b.Manifests {
			if b.Branch != key.branch || listed.Shard != key.shard {
				continue
			}
			if ref, err := ParseRef(listed.Ref); err == nil && ref.extent() == l {
				return true
			}
			m, err := ReadManifest(ctx, s, listed.Ref)
			return err == nil && slices.Contains(m.all(), l)
		}
	}
	return false
}

// download calls read, which downloads layers of a shard, unless one of them is still damaged. If read blames a layer with a
// *damagedLayer, that gets its proof. Proven damage is returned as a *damagedLayer that wraps a damageProof.
func (d *DamageRecord) download(ctx context.Context, s store.Store, key shardKey, layers []Layer, read func() error) error {
	if d == nil {
		return read()
	}
	for _, l := range layers {
		if d.Err(l) == nil {
			continue
		}
		if err := d.Check(ctx, s, l); err != nil && !store.IsDamage(err) {
			return err
		}
		if proof := d.Err(l); proof != nil {
			return &damagedLayer{l, proof}
		}
		d.changed()
	}
	failed := read()
	blamed, ok := errors.AsType[*damagedLayer](failed)
	if !ok || errors.Is(failed, chunk.ErrBusy) || errors.Is(failed, chunk.ErrFull) {
		return failed
	}
	if !store.IsDamage(d.checkNeeded(ctx, s, key, blamed.layer)) {
		return failed
	}
	if proof := d.Err(blamed.layer); proof != nil {
		d.changed()
		return &damagedLayer{blamed.layer, proof}
	}
	return failed
}

// isProven reports whether an error of download is recorded damage.
func isProven(err error) bool {
	_, ok := errors.AsType[damageProof](err)
	return ok
}

// Damaged reports whether the manifest of a shard, or one of its layers, has proven damage. Image layers do not count.
func (s *Source) Damaged(ctx context.Context, branch uint32, shard placement.Shard) bool {
	if len(s.Damage.Objects()) == 0 {
		return false
	}
	ref, err := ParseRef(s.registry.Current(branch, shard).Ref)
	if err == nil && s.Damage.Err(ref.extent()) != nil {
		return true
	}
	m, err := s.manifest(ctx, shardKey{branch, shard})
	return err == nil && slices.ContainsFunc(m.Layers, s.Damage.has)
}
