package storecopy

// This file lists the objects that the copy needs, and says how each one is verified.

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"everpage/backup"
	"everpage/backup/archive"
	"everpage/backup/store"
)

// role is what an object is needed for, which decides what its loss costs.
type role int

const (
	speedsUp  role = iota // it has only image layers
	essential             // it has a manifest or another layer
	holdsWAL              // its loss matters if it leaves a gap; see noteGaps
)

// need is an object that belongs in the copy.
type need struct {
	dir, name string // of the source, and relative to that
	role      role
	// parts are the layers and manifests in use, with the object's full name. An object may have others, which nobody reads
	// or repairs. WAL has one part, without a range.
	parts []backup.Layer
	// trusted says that a completed update has verified these parts in the copy.
	trusted bool

	archive archive.ID // of WAL
	segment string     // for a piece of WAL, the object that will replace it
}

func (n *need) path() string { return n.dir + n.name }

// verify checks the object in a whole store that decrypts.
func (n *need) verify(ctx context.Context, s store.Store) error {
	if n.role == holdsWAL {
		return archive.Check(ctx, store.Below(s, n.dir), n.archive, n.name)
	}
	for _, part := range n.parts {
		if err := backup.CheckLayer(ctx, s, part); err != nil {
			return err
		}
	}
	return nil
}

// needs lists the objects of all sources, with the WAL last.
func (u *update) needs(ctx context.Context, original, copied *survey) ([]*need, error) {
	var pages, wal []*need
	for _, dir := range original.dirs() {
		// A fault here only means that fewer objects are trusted.
		had, err := u.pageNeeds(ctx, u.to, dir, copied.roots[dir], func(error) {})
		if err != nil {
			return nil, err
		}
		wanted, err := u.pageNeeds(ctx, u.from, dir, original.roots[dir], func(err error) { u.note(err, true) })
		if err != nil {
			return nil, err
		}
		for _, name := range slices.Sorted(maps.Keys(wanted)) {
			n, old := wanted[name], had[name]
			n.trusted = old != nil && !slices.ContainsFunc(n.parts, func(part backup.Layer) bool { return !slices.Contains(old.parts, part) })
			pages = append(pages, n)
		}
		wal = append(wal, walNeeds(dir, original, copied)...)
	}
	return append(pages, wal...), nil
}

// pageNeeds returns the objects with the manifests and layers of a root, which may be nil, by name.
func (u *update) pageNeeds(ctx context.Context, s side, dir string, root *backup.StoredRoot, fault func(error)) (map[string]*need, error) {
	needs := map[string]*need{}
	if root == nil {
		return needs, nil
	}
	add := func(r role, layers ...backup.Layer) {
		for _, l := range layers {
			if needs[l.Object] == nil {
				needs[l.Object] = &need{dir: dir, name: l.Object}
			}
			n := needs[l.Object]
			n.role = max(n.role, r)
			n.parts = append(n.parts, backup.Layer{Object: n.path(), Offset: l.Offset, Length: l.Length, CRC: l.CRC})
		}
	}
	for _, branch := range root.Named {
		add(essential, branch.Layers...)
	}
	for _, lineage := range root.Branches {
		for _, shard := range lineage.Manifests {
			ref, err := backup.ParseRef(shard.Ref)
			if err != nil {
				return nil, err
			}
			m, err := u.manifest(ctx, store.Below(s.plain, dir), shard.Ref)
			if isFault(err) {
				fault(err)
				continue
			}
			if err != nil {
				return nil, fmt.Errorf("could not read from %s: %w", s.raw, err)
			}
			add(essential, backup.Layer{Object: ref.Object, Offset: ref.Offset, Length: ref.Length, CRC: ref.CRC})
			add(essential, m.Layers...)
			add(speedsUp, m.Images()...)
		}
	}
	return needs, nil
}

// manifest reads each manifest once. A reference has a checksum, so it means the same in both stores.
func (u *update) manifest(ctx context.Context, s store.Store, ref string) (*backup.Manifest, error) {
	if m := u.manifests[ref]; m != nil {
		return m, nil
	}
	m, err := backup.ReadManifest(ctx, s, ref)
	if err != nil {
		return nil, err
	}
	u.manifests[ref] = m
	return m, nil
}
