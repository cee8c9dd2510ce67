package backup

import (
	"context"
	"time"

	"everpage/backup/store"
)

// This file counts the grace period from the moment at which an object became garbage.
//
// A root is superseded when a newer one is written. It is then recent for the grace period, and retired afterwards. A
// recent root keeps its manifests, layers and WAL. So whoever begins to read or copy the store has that long to get all
// that the newest root needs, without telling the cluster. See reachearlier.go for its recovery.

// keepRoots is how many superseded roots stay in any case, against damage to the newest.
const keepRoots = 3

// supersededRoots lists the roots before the inventory's own, oldest first. Retired ones were superseded before a time.
func (inv *Inventory) supersededRoots(ctx context.Context, s store.Store, before time.Time) (retired, recent []store.Info, err error) {
	if inv.root == nil {
		return nil, nil, nil
	}
	var older []store.Info
	count := 0 // of the retired ones
	err = listDeletable(ctx, s, rootDir, func(i store.Info) error {
		if i.Name <= inv.root.name() && i.Modified.Before(before) {
			count = len(older)
		}
		if i.Name < inv.root.name() {
			older = append(older, i)
		}
		return nil
	})
	return older[:count], older[count:], err
}

// spareRecent keeps Orphans and expiredWAL from listing what the recent roots need.
func (inv *Inventory) spareRecent(ctx context.Context, s store.Store, before time.Time) error {
	retired, recent, err := inv.supersededRoots(ctx, s, before)
	if err != nil {
		return err
	}
	inv.retired = retired
	kept := min(len(retired), max(keepRoots-len(recent), 0))
	inv.surplus = retired[:len(retired)-kept]
	return inv.readSuperseded(ctx, s, recent, inv.spared, func(root *Root) {
		root.Files = nil // they may be large
		inv.recent = append(inv.recent, &Inventory{root: root, WALFrom: root.walFrom()})
	})
}

// readSuperseded passes superseded roots to visit, and adds their manifests and layers to a set of objects. It skips the
// manifests that the inventory has read. Damage is skipped too, because the backup does not depend on these roots.
func (inv *Inventory) readSuperseded(ctx context.Context, s store.Store, list []store.Info, objects map[string]bool, visit func(*Root)) error {
	for _, i := range list {
		root, err := checkRoot(ctx, s, i.Name)
		if store.IsDamage(err) {
			continue
		}
		if err != nil {
			return err
		}
		visit(root)
		for _, n := range root.Named {
			addObjects(objects, n.Layers)
		}
		for _, b := range root.Branches {
			for _, m := range b.Manifests {
				if err := inv.addManifest(ctx, s, m.Ref, objects); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (inv *Inventory) addManifest(ctx context.Context, s store.Store, text string, objects map[string]bool) error {
	if inv.read[text] {
		return nil
	}
	inv.read[text] = true
	ref, err := ParseRef(text)
	if err != nil {
		return err
	}
	if _, listed := inv.Objects[ref.Object]; !listed {
		return nil
	}
	objects[ref.Object] = true
	m, err := checkManifest(ctx, s, ref)
	if store.IsDamage(err) {
		return nil
	}
	if err != nil {
		return err
	}
	addObjects(objects, m.all())
	return nil
}

func addObjects(objects map[string]bool, layers []Layer) {
	for _, l := range layers {
		objects[l.Object] = true
	}
}

// checkManifest reads a manifest. Its errors are those of store.CheckObject.
func checkManifest(ctx context.Context, s store.Store, ref Ref) (m *Manifest, err error) {
	read := func() (err error) {
		m, err = ReadManifest(ctx, s, ref.String())
		return err
	}
	if read() == nil {
		return m, nil
	}
	err = store.CheckObject(ctx, s, ref.Object, ref.Offset+ref.Length, read)
	return m, err
}
