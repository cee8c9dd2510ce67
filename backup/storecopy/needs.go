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

// need is an object that belongs in the copy.
type need struct {
	dir, name string // of the source, and relative to that
	isWAL     bool   // its loss matters only if it leaves a gap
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
	if n.isWAL {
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
		wanted, err := u.pageNeeds(ctx, u.from, dir, original.roots[dir], u.note)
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
	if err := u.readManifests(ctx, store.Below(s.plain, dir), root, fault); err != nil {
		return nil, fmt.Errorf("could not read from %s: %w", s.raw, err)
	}
	reach, err := u.reach(dir, &root.Root, nil)
	if err != nil {
		return nil, err
	}
	for _, l := range reach.Needs {
		if needs[l.Object] == nil {
			needs[l.Object] = &need{dir: dir, name: l.Object}
		}
		n := needs[l.Object]
		n.parts = append(n.parts, backup.Layer{Object: n.path(), Offset: l.Offset, Length: l.Length, CRC: l.CRC})
	}
	return needs, nil
}

// readManifests adds to u.manifests. A reference has a checksum, so it means the same in both stores.
func (u *update) readManifests(ctx context.Context, s store.Store, root *backup.StoredRoot, fault func(error)) error {
	for _, lineage := range root.Branches {
		for _, shard := range lineage.Manifests {
			if u.manifests[shard.Ref] != nil {
				continue
			}
			m, err := backup.ReadManifest(ctx, s, shard.Ref)
			switch {
			case isFault(err):
				fault(err)
			case err != nil:
				return err
			default:
				u.manifests[shard.Ref] = m
			}
		}
	}
	return nil
}
